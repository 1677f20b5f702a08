package router

import (
	"weft/dns"
	"weft/host"
)

// isRestarting reports whether the router is exiting without `weft stop`, so that another may follow. Before its
// components run, it ends an interception only because its start has failed.
func (e *exitState) isRestarting() bool {
	run := e.runCtx.Load()
	return (run == nil || (*run).Err() != nil) && !e.stopBegun.Load()
}

// interception holds a container's DNS queries across a restart of the router. Otherwise Docker's
// resolver would get them, forward mesh names upstream and answer NXDOMAIN, which clients cache.
type interception struct {
	*host.Interception
	exit *exitState
}

func (w *wiring) interceptDNS(netns string) (dns.Interception, error) {
	i, err := w.host.InterceptDNS(netns, w.dnsSockets)
	if err != nil {
		return nil, err
	}
	return interception{i, w.exit}, nil
}

// Close implements dns.Interception.
func (i interception) Close() error {
	if i.exit.isRestarting() {
		return i.Suspend()
	}
	return i.Interception.Close()
}

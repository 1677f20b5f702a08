package router

import (
	"weft/dns"
	"weft/host"
)

// restarting reports whether the router is exiting without `weft stop`, so that another may follow.
func (e *exitState) restarting() bool {
	run := e.run.Load()
	return run != nil && (*run).Err() != nil && !e.stopped.Load()
}

// interception holds a container's DNS queries across a restart of the router. Otherwise Docker's
// resolver would get them, forward mesh names upstream and answer NXDOMAIN, which clients cache.
type interception struct {
	*host.Interception
	exit *exitState
}

func (w *wiring) intercept(netns string) (dns.Interception, error) {
	i, err := w.host.InterceptDNS(netns)
	if err != nil {
		return nil, err
	}
	return interception{i, w.done}, nil
}

// Close implements dns.Interception.
func (i interception) Close() error {
	if i.exit.restarting() {
		return i.Suspend()
	}
	return i.Interception.Close()
}

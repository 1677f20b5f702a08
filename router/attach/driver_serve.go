package attach

import (
	"context"
	"errors"
	"sync"
)

// servedContainers are the containers for which dnsServer.Serve was called.
type servedContainers struct {
	mu    sync.Mutex // guards byKey; held during the calls, so that there is one for a container
	byKey map[string]servedNamespace
}

type servedNamespace struct {
	nsid string
	stop func()
}

// updateDNSServing calls dnsServer.Serve for the containers that run on weft's Docker networks, and stops serving those
// that no longer do.
func (d *DockerDriver) updateDNSServing() {
	m := d.manager
	m.servedDNS.mu.Lock()
	defer m.servedDNS.mu.Unlock()

	all := d.store.all()
	wanted := map[string]*attachment{}
	for _, a := range all {
		if a.running && len(a.Networks) > 0 && !a.WithoutDNS {
			wanted[a.Key] = a
		}
	}

	// Stop serving the containers that have left, and those that have restarted in a new namespace.
	for key, s := range m.servedDNS.byKey {
		if a := wanted[key]; a == nil || a.NSID != s.nsid {
			s.stop()
			delete(m.servedDNS.byKey, key)
		}
	}

	for key, a := range wanted {
		if _, ok := m.servedDNS.byKey[key]; ok || !isNamespaceAlive(a) {
			continue
		}

		stop, err := m.opts.DNS.Serve(a.NetNS, key)
		// The router is stopping, and the next one serves the container.
		if errors.Is(err, context.Canceled) {
			continue
		}
		// The next reconciliation retries.
		if err != nil {
			m.opts.Log.Warn("failed to serve DNS in a container", a.logAttrs("err", err)...)
			continue
		}
		if m.servedDNS.byKey == nil {
			m.servedDNS.byKey = map[string]servedNamespace{}
		}
		m.servedDNS.byKey[key] = servedNamespace{a.NSID, stop}
	}
}

// stopServing stops serving all containers when the router shuts down. Their entries stay, or a late reconciliation
// would serve one again, and replace the sockets in which its queries wait for the next router.
func (d *DockerDriver) stopServing() {
	s := &d.manager.servedDNS
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, at := range s.byKey {
		at.stop()
	}
}

package attach

import "sync"

// servedContainers are the containers for which Options.Serve was called.
type servedContainers struct {
	mu sync.Mutex // guards at; held during the calls, so that there is one for a container
	at map[string]servedAt
}

type servedAt struct {
	nsid string
	stop func()
}

// serve calls Options.Serve for the containers that run on weft's Docker networks, and stops serving those that
// no longer do.
func (n *Networks) serve() {
	cs := n.cs
	if cs.o.Serve == nil {
		return
	}

	cs.served.mu.Lock()
	defer cs.served.mu.Unlock()

	all := n.store.all()
	wanted := map[string]*attachment{}
	for _, a := range all {
		if a.running && len(a.Networks) > 0 && !a.WithoutDNS {
			wanted[a.Key] = a
		}
	}

	for key, s := range cs.served.at {
		if a := wanted[key]; a == nil || a.NSID != s.nsid {
			s.stop()
			delete(cs.served.at, key)
		}
	}

	for key, a := range wanted {
		if _, ok := cs.served.at[key]; ok || !sameNamespace(a) {
			continue
		}

		stop, err := cs.o.Serve(a.NetNS, key)
		// The next reconciliation retries.
		if err != nil {
			cs.o.Log.Warn("failed to serve DNS in a container", a.logAttrs("err", err)...)
			continue
		}
		if cs.served.at == nil {
			cs.served.at = map[string]servedAt{}
		}
		cs.served.at[key] = servedAt{a.NSID, stop}
	}
}

// stopServing stops serving all containers when the router shuts down.
func (n *Networks) stopServing() {
	s := &n.cs.served
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, at := range s.at {
		at.stop()
	}
	clear(s.at)
}

package integration

import (
	"fmt"
	"slices"

	"weft/internal/netlab"
)

// This file has the operations of TestProjects on the service store, which has one home.

// hostAfter returns the next of the three hosts.
func (l *projectLab) hostAfter(h *netlab.Host) *netlab.Host {
	return l.hosts[(slices.Index(l.hosts, h)+1)%len(l.hosts)]
}

// upStore starts the service after `down`. Its home has outlasted that, so another host is refused first.
func (l *projectLab) upStore() {
	other := l.hostAfter(l.home)
	out, stderr, err := other.Run("docker-compose", "-p", "shop", "-f", l.file, "up", "-d", "store")
	if missing := hasParts(out+stderr, "shop/store has its home on "+l.home.Name()); err == nil || missing != nil {
		l.t.Fatalf("up of store on %s: got %v, want a refusal: %v", other.Name(), err, missing)
	}
	docker(l.t, other, "rm", "shop-store-1")
	l.compose(l.home, "shop", "up", "-d", "store")
}

// moveStore moves the service to a host.
func (l *projectLab) moveStore(to *netlab.Host) {
	if to == l.home {
		return
	}
	l.step(fmt.Sprintf("move store from %s to %s", l.home.Name(), to.Name()), func() {
		// The promotion would need --force until the new home has heard of the removal.
		for _, id := range l.removeStoresExcept(to) {
			stopsReporting(l.t, to, "weft status dns", id)
		}
		l.promoteStore(to)
	})
}

// failOver starts the service on another host, while its home is away.
func (l *projectLab) failOver() {
	to := l.hostAfter(l.home)
	l.step(fmt.Sprintf("fail store over from %s to %s", l.home.Name(), to.Name()), func() { l.promoteStore(to) })
}

// removeOutdatedStore ends a failover, because each further container makes all later steps slower.
func (l *projectLab) removeOutdatedStore() {
	l.step("remove the outdated copy of store", func() { l.removeStoresExcept(l.home) })
}

func (l *projectLab) promoteStore(h *netlab.Host) {
	l.compose(h, "shop", "up", "--no-start", "store")
	do(l.t, h, "promote", "shop-store-1")
	l.compose(h, "shop", "up", "-d", "store")
	l.home = h
}

// removeStoresExcept removes the service's containers from the other hosts, and returns their IDs. The volumes stay.
func (l *projectLab) removeStoresExcept(h *netlab.Host) (ids []string) {
	for _, r := range l.replicas {
		if r.service == "store" && r.host != h {
			docker(l.t, r.host, "rm", "-f", r.name)
			ids = append(ids, r.id)
		}
	}
	return ids
}

package attach

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"
)

const addedName = "api.weft.local."

// stoppedWithName stores the stopped container c1, which has addedName. It is on the network shop with 10.32.1.1, and
// on the network blog with 10.32.2.1 if twoNetworks is set.
func stoppedWithName(t *testing.T, twoNetworks bool) (h *testHost, key string) {
	h, key = joined(t), dockerID("c1")
	h.joins(key, "shop", "10.32.1.1")
	if twoNetworks {
		h.joins(key, "blog", "10.32.2.1")
	}
	if _, _, err := h.AddName(t.Context(), key, addedName, nil); err != nil {
		t.Fatal(err)
	}
	return h, key
}

// joins lets a container take an address, which is free or kept by a stopped container, and exit.
func (h *testHost) joins(key, network, ip string) {
	h.t.Helper()
	e := endpoint{Network: network, ID: fmt.Sprint(key, network, ip), Addr: netip.MustParseAddr(ip)}
	if h.store.ownerOf(e.Addr) == nil {
		ctx, cancel := context.WithTimeout(h.t.Context(), 20*time.Second)
		defer cancel()
		if _, err := h.DockerDriver().RequestAddress(ctx, wholeRange, netip.Prefix{}, e.Addr, ""); err != nil {
			h.t.Fatal(err)
		}
	}
	if err := h.store.withErr(func(tx *storeTx) error { return tx.leases.Create(e, time.Now()) }); err != nil {
		h.t.Fatal(err)
	}
	if _, err := h.DockerDriver().takeAddress(key, e, "/gone", "gone", Access{}); err != nil {
		h.t.Fatal(err)
	}
	h.DockerDriver().deleteEndpoint(e.ID)
}

// wantAddedName checks on which addresses of a container addedName is.
func (h *testHost) wantAddedName(key string, want ...string) {
	h.t.Helper()
	var got []string
	for _, n := range h.store.get(key).Names {
		if n.FQDN == addedName {
			got = append(got, n.Addr.String())
		}
	}
	slices.Sort(got)
	if !slices.Equal(got, want) {
		h.t.Errorf("%s has %s on %v, want %v", key[:2], addedName, got, want)
	}
}

// Before Docker 29, containers that start together, as at a reboot, may exchange addresses.
func TestAddedNamesFollowTheirContainer(t *testing.T) {
	second := dockerID("c2")

	t.Run("it starts first", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.joins(second, "shop", "10.32.1.2")
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key, "10.32.1.2")
	})
	t.Run("another takes its address first", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.joins(second, "shop", "10.32.1.1")
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key, "10.32.1.2")
		h.wantAddedName(second)
	})
	t.Run("the router restarts in between", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.joins(dockerID("c3"), "shop", "10.32.1.2")
		h.joins(second, "shop", "10.32.1.1")
		h.reload(func() {})
		h.Restore()
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key, "10.32.1.2")
	})
	t.Run("only within their network", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.joins(second, "shop", "10.32.1.1")
		h.joins(key, "blog", "10.32.2.1")
		h.wantAddedName(key)
	})
	t.Run("a name for an address outside the container", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		if _, _, err := h.AddName(t.Context(), key, addedName, []netip.Addr{netip.MustParseAddr("192.0.2.9")}); err != nil {
			t.Fatal(err)
		}
		h.joins(second, "shop", "10.32.1.1")
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key, "10.32.1.2", "192.0.2.9")
	})
}

// Access rules follow names, so a name that was taken from a container must not return.
func TestRemovedNamesStayRemoved(t *testing.T) {
	second := dockerID("c2")
	remove := func(h *testHost, key string, ips ...netip.Addr) {
		h.t.Helper()
		if gone, err := h.RemoveName(h.t.Context(), key, addedName, ips); err != nil || len(gone) == 0 {
			h.t.Fatalf("RemoveName = %v, %v; want the addresses of the name", gone, err)
		}
	}

	t.Run("removed while the container has no address", func(t *testing.T) {
		// Docker must resolve a container that has no attachment.
		h, key := newRealHost(t), dockerID("c1")
		h.engine.pids[key] = 0
		h.joins(key, "shop", "10.32.1.1")
		if _, _, err := h.AddName(t.Context(), key, addedName, nil); err != nil {
			t.Fatal(err)
		}
		h.joins(second, "shop", "10.32.1.1")
		remove(h.testHost, "c1")
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key)
	})
	t.Run("removed while it has one of two", func(t *testing.T) {
		h, key := stoppedWithName(t, true)
		h.joins(second, "shop", "10.32.1.1")
		remove(h, key)
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key)
	})
	t.Run("removed from its new address after a short run", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.joins(second, "shop", "10.32.1.1")
		h.joins(key, "shop", "10.32.1.2")
		remove(h, key, netip.MustParseAddr("10.32.1.2"))
		h.joins(second, "shop", "10.32.1.2")
		h.joins(key, "shop", "10.32.1.3")
		h.wantAddedName(key)
	})
	t.Run("the copy is from release 0.13.0", func(t *testing.T) {
		h, key := stoppedWithName(t, false)
		h.setDisplaced(key, h.store.get(key).clone())
		h.joins(second, "shop", "10.32.1.1")
		h.joins(key, "shop", "10.32.1.2")
		h.wantAddedName(key)
	})

	for name, lostAnother := range map[string]bool{"replaced by a successor": false, "replaced after it lost another address": true} {
		t.Run(name, func(t *testing.T) {
			h := newUpdatingHost(t, netip.Prefix{}, netip.Addr{})
			if _, _, err := h.AddName(t.Context(), oldApp.id, addedName, nil); err != nil {
				t.Fatal(err)
			}
			if lostAnother {
				h.saveDisplacedCopy(h.store.get(oldApp.id), byOtherContainer)
			}
			h.inherits(true, true, newApp)
			h.joins(oldApp.id, "weft", "10.32.1.2")
			h.wantAddedName(oldApp.id)
		})
	}
}

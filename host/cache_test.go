package host

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/netip"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

// watchedHost is a testHost whose events the test processes itself, in place of Watch, so that it
// knows when all have been seen.
type watchedHost struct {
	*testHost
	look          *netlink.Handle
	routes, rules *nl.NetlinkSocket
	firewall      func(syscall.NetlinkMessage) bool
}

func newWatchedHost(t *testing.T) *watchedHost {
	t.Helper()
	h := &watchedHost{testHost: newTestHost(t)}
	h.tunnel()
	h.firewall = h.h.newFirewallEventHandler()

	var errs [3]error
	h.in(func() {
		h.look, errs[0] = netlink.NewHandle(unix.NETLINK_ROUTE)
		h.routes, errs[1] = subscribeNetwork()
		h.rules, errs[2] = nl.Subscribe(unix.NETLINK_NETFILTER, unix.NFNLGRP_NFTABLES)
	})
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { h.look.Close(); h.routes.Close(); h.rules.Close() })
	h.h.resetCache(h.look)
	return h
}

// processEvents processes the queued events, and reports whether Watch would have poked the router.
func (h *watchedHost) processEvents() (poked bool) {
	for s, matters := range map[*nl.NetlinkSocket]func(syscall.NetlinkMessage) bool{h.routes: h.h.handleNetworkEvent, h.rules: h.firewall} {
		for hasEvents(s) {
			batch, _, err := s.Receive()
			if err != nil { // an overflow
				h.h.resetCache(h.look)
				poked = true
			}
			for _, m := range batch {
				poked = matters(m) || poked
			}
		}
	}
	return poked
}

// settle applies the configuration until that causes no further poke.
func (h *watchedHost) settle() {
	for h.apply(); h.processEvents(); {
		h.apply()
	}
}

// An attach does not look at the other containers, even right after lost events. The work is counted
// in allocations, because reading an object from the kernel takes several.
func TestAttachCostIsIndependentOfContainerCount(t *testing.T) {
	h := newWatchedHost(t)
	h.apply()
	h.container("first", "10.32.1.1/12") // creates what all containers share

	n := 0
	attach := func() uint64 {
		h.settle()
		h.h.resetCache(h.look) // as after an overflow
		h.settle()
		s := newSpace(t)
		n++

		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		h.attach(s, fmt.Sprint("c", n), fmt.Sprintf("10.32.0.%d/12", n))
		runtime.ReadMemStats(&after)
		// Not every kernel sends an event for the bridge when it gains a port.
		h.run("ip", "link", "set", Bridge, "alias", fmt.Sprint(n))
		if h.processEvents() {
			t.Error("an attach causes a full reconciliation")
		}
		return after.Mallocs - before.Mallocs
	}

	few := min(attach(), attach())
	// The interfaces of these containers need not exist.
	for i := range 500 {
		a := netip.AddrFrom4([4]byte{10, 33, byte(i >> 8), byte(i)})
		h.c.Containers = append(h.c.Containers, Container{Veth: VethName(a.String()), Addrs: []netip.Prefix{netip.PrefixFrom(a, 12)}})
	}
	many := min(attach(), attach())
	t.Logf("an attach allocates %d times beside few containers, %d times beside 500", few, many)
	if many > 3*few {
		t.Error("the work of an attach grows with the number of containers")
	}
}

// A grant of addresses changes one set. That needs no read of the kernel, and leaves nothing for a full Apply to do.
func TestOwnedPrefixesChangeIncrementally(t *testing.T) {
	h := newWatchedHost(t)
	h.enableIPv6()
	h.apply()
	h.container("resident", "10.32.1.1/12")

	for _, owned := range [][]string{
		{"10.32.0.0/16"},
		{"10.32.0.0/17", "10.32.128.0/18", "10.32.200.0/24"}, // a block is split
		{"10.32.0.0/16", "10.33.0.0/24"},                     // blocks are merged, and one is adjacent
		nil,
	} {
		h.settle()
		h.c.OwnedPrefixes = parsePrefixes(owned...)
		h.in(func() {
			if done, err := h.h.applyIncrementally(h.h.completeConfig(h.c)); !done || err != nil {
				t.Errorf("%v: applyIncrementally = %t, %v; want an incremental update", owned, done, err)
			}
		})

		var before, after uint32
		h.in(func() { before, _ = nft.Generation() })
		h.h.InvalidateCache()
		h.apply()
		h.in(func() { after, _ = nft.Generation() })
		if after != before {
			t.Errorf("%v: a full Apply changes the firewall after the incremental one", owned)
		}
	}
}

// After an overflow, the events that are still queued are outdated and must not reach the cache.
func TestOverflowDiscardsQueuedEvents(t *testing.T) {
	h := newWatchedHost(t)
	if err := unix.SetsockoptInt(h.routes.GetFd(), unix.SOL_SOCKET, unix.SO_RCVBUF, 4096); err != nil {
		t.Fatal(err)
	}
	h.sh(`for i in $(seq 100); do echo "route add 192.0.2.$i dev lo"; done | ip -batch -`)

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	defer context.AfterFunc(ctx, h.routes.Close)()
	defer time.AfterFunc(patience, cancel).Stop()
	reported := false
	err := receiveEvents(ctx, h.routes, func(syscall.NetlinkMessage) bool { return false }, func() {}, func() {
		reported = true
		if hasEvents(h.routes) {
			t.Error("the loss is reported while older events are queued")
		}
		cancel()
	})
	if err != nil || !reported {
		t.Errorf("loss reported: %v, error: %v", reported, err)
	}
}

// Each interface is checked in turn, even while others are added and removed.
func TestRecheckVisitsEveryInterface(t *testing.T) {
	h := New(slog.New(slog.DiscardHandler))
	h.cache.ports = map[string]InterfaceConfig{}
	want := map[string]InterfaceConfig{}
	for i := range 3*portsPerRecheck - 1 {
		want[VethName(fmt.Sprint(i))] = InterfaceConfig{}
	}

	for round := range 3 {
		looked := map[string]int{}
		for range 3 {
			maps.Copy(h.cache.ports, want)
			h.InvalidateCache()
			for name := range want {
				if _, known := h.cache.ports[name]; !known {
					looked[name]++
				}
			}
		}
		if len(looked) != len(want) {
			t.Errorf("round %d: looked at %d interfaces of %d", round, len(looked), len(want))
		}
		delete(want, slices.Sorted(maps.Keys(want))[round*portsPerRecheck])
	}

	for _, few := range []int{0, 1, portsPerRecheck} {
		h.cache.ports = map[string]InterfaceConfig{}
		for i := range few {
			h.cache.ports[VethName(fmt.Sprint(i))] = InterfaceConfig{}
		}
		h.InvalidateCache()
		if len(h.cache.ports) > 0 {
			t.Errorf("of %d interfaces, %d were not looked at", few, len(h.cache.ports))
		}
	}
}

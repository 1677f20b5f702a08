package networks

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/peer"
	"weft/router/payload"
)

// small has 16 subnets, of which two stay reserved.
var small = pfx("10.9.0.0/20")

// withSpare returns two hosts, and the one spare subnet of their mesh.
func withSpare(t *testing.T) (arbiter, other *testHost, spare netip.Prefix) {
	m := newTestMesh(t, small)
	arbiter, other = m.join(), m.join()
	for _, name := range []string{"a", "b", "c"} {
		other.up(name)
		other.down(name)
	}

	all := arbiter.current.Load().history.spareSubnets()
	if len(all) != 1 {
		t.Fatalf("the spare subnets are %v", all)
	}
	return arbiter, other, all[0]
}

func (h *testHost) choice(name string) netip.Prefix {
	h.m.t.Helper()
	p, err := h.Assign(name)
	if err != nil {
		h.m.t.Fatal(err)
	}
	return p
}

// Each subnet that was ever used costs ring entries and allowed IPs for good.
func TestChurnUsesABoundedSetOfSubnets(t *testing.T) {
	const together = 8
	m := newTestMesh(t, whole)
	hosts := []*testHost{m.join(), m.join()}
	used := map[netip.Prefix]bool{}

	for round := range 30 {
		// Names return after they have lapsed.
		name := func(i int) string { return fmt.Sprint("job", round%20, "-", i) }
		for i := range together {
			used[hosts[i%2].up(name(i))] = true
		}
		for _, h := range hosts {
			h.docker = nil
		}
		m.reconcile()
		if round%7 == 0 {
			hosts[0].restart()
		}
	}

	if want := maxReserved + together; len(used) != want || len(hosts[1].file) != want {
		t.Errorf("%d subnets were used and %d records are stored, want %d", len(used), len(hosts[1].file), want)
	}
	if n := len(hosts[0].pending.byName); n > 0 {
		t.Errorf("%d subnets remain pending", n)
	}
}

func TestHistoryIsBounded(t *testing.T) {
	o := observation{Space: empty(whole), now: time.Now()}
	for p := range candidates("", whole) {
		o.live = append(o.live, payload.Network{Name: p.String(), Subnet: p, Assigned: true})
	}

	h := history{}.afterObserving(o)
	o.live = nil
	h = h.afterObserving(o)
	if len(h) != maxReserved+maxSpare || len(h.spareSubnets()) != maxSpare {
		t.Errorf("%d records remain, of which %d are spare", len(h), len(h.spareSubnets()))
	}
}

// No host reconciles between the choices, so none knows of the others'.
func TestConcurrentChoices(t *testing.T) {
	arbiter, other, spare := withSpare(t)
	late := arbiter.m.join() // without a history
	shop, blog := late.choice("shop"), other.choice("blog")
	if shop != spare || blog == shop {
		t.Errorf("shop gets %v and blog %v; %v is spare", shop, blog, spare)
	}

	// The network's subnet is announced before its name.
	late.holders[shop] = nil
	for _, h := range []*testHost{arbiter, other} {
		if got := h.choice("shop"); got != shop {
			t.Errorf("shop is split between %v and %v", shop, got)
		}
	}
}

func TestSpareSubnetIsNotReused(t *testing.T) {
	for why, change := range map[string]func(caller *testHost, spare netip.Prefix){
		"an owner is unreachable": func(h *testHost, p netip.Prefix) {
			h.m.owned[one] = blocksWithout(small, netip.PrefixFrom(p.Addr(), 30))
		},
		"it is divided among many hosts": func(h *testHost, p netip.Prefix) {
			h.m.owned[one] = blocksWithout(small, p)
			for block := range candidates("", p) {
				h.m.owned[h.m.join().id] = []netip.Prefix{block}
			}
		},
		"a container that only the caller knows is in it": func(h *testHost, p netip.Prefix) {
			h.occupied = p
		},
		"a client is in it": func(h *testHost, p netip.Prefix) { h.holders[p] = []string{"client:laptop"} },
		"the arbiter fails": func(h *testHost, _ netip.Prefix) {
			h.opts.Call = func(time.Duration, peer.ID, string, []byte) ([]byte, error) { return nil, errors.New("lost") }
		},
	} {
		_, caller, spare := withSpare(t)
		change(caller, spare)
		if got := caller.choice("shop"); got == spare || !small.Contains(got.Addr()) {
			t.Errorf("%s, and the network gets %v; %v is spare", why, got, spare)
		}
	}
}

// blocksWithout returns the blocks of the size of p that make up the rest of whole.
func blocksWithout(whole, p netip.Prefix) (out []netip.Prefix) {
	for a := whole.Addr(); whole.Contains(a); a = a.Next() {
		if b := netip.PrefixFrom(a, p.Bits()); b == b.Masked() && b != p {
			out = append(out, b)
		}
	}
	return out
}

func TestUnusableChoicesAreRefused(t *testing.T) {
	m := newTestMesh(t, whole)
	_, h := m.join(), m.join()
	want := assign(t, nil, "shop", m.space())
	taken := h.up("blog")
	replies := [][]byte{nil, {1, 2, 3}}
	for _, p := range []netip.Prefix{taken, whole, pfx("10.32.4.0/24"), pfx("192.168.0.0/22"), pfx("fc00::/22")} {
		replies = append(replies, payload.EncodePrefix(p))
	}

	for _, reply := range replies {
		h.opts.Call = func(time.Duration, peer.ID, string, []byte) ([]byte, error) { return reply, nil }
		if got := h.choice("shop"); got != want {
			t.Errorf("after the reply %v, the network gets %v, want %v", reply, got, want)
		}
	}
}

func TestPendingSubnetsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newTestMesh(t, whole).join()
		choose := func(name string) error { _, err := h.HandleChoose(t.Context(), two, []byte(name)); return err }

		if slices.ContainsFunc([]string{"", "a\nb", strings.Repeat("n", 256)}, func(s string) bool { return choose(s) == nil }) {
			t.Error("an invalid name gets a subnet")
		}

		for i := range maxPending + 1 {
			if err := choose(fmt.Sprint("job", i)); (err == nil) != (i < maxPending) {
				t.Fatalf("request %d: %v", i, err)
			}
		}

		time.Sleep(pendingTTL + time.Second)
		if err := choose("later"); err != nil || len(h.pending.byName) != 1 {
			t.Errorf("%d subnets remain pending: %v", len(h.pending.byName), err)
		}
	})
}

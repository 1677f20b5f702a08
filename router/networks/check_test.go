package networks

import (
	"errors"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/ipam"
	"weft/peer"
	"weft/router/payload"
)

var contested = pfx("10.32.4.0/22")

// has gives a host a Docker network in the contested subnet, without asking the others.
func (h *testHost) has(name string, assigned bool) *testHost {
	h.docker = append(h.docker, payload.Network{Name: name, Subnet: contested, Assigned: assigned})
	h.m.reconcile()
	return h
}

// runs gives a host a running container on one of its Docker networks.
func (h *testHost) runs(network string) Address {
	addr := contested.Addr()
	for range 10 + len(h.addresses) {
		addr = addr.Next()
	}
	a := address("web of "+network, netip.PrefixFrom(addr, contested.Bits()))
	a.OnDocker, a.Network, a.Active = true, network, true
	h.addresses = append(h.addresses, a)
	h.m.reconcile()
	return a
}

func (h *testHost) refuses(o *testHost) bool { return slices.Contains(h.Refused(o.id), contested) }

func (h *testHost) yields(lost ...ipam.Allocation) bool {
	return len(h.Yielding(func() []ipam.Allocation { return lost })) > 0
}

func (h *testHost) misplacedHolders() (names []string) {
	for _, m := range h.Misplaced() {
		names = append(names, m.Holder)
	}
	return names
}

func TestHostsThatDisagreeRefuseEachOther(t *testing.T) {
	m := newTestMesh(t, whole)
	blog := m.join().has("blog", true)
	blog2 := m.join().has("blog", true)
	gateway := m.join()
	gateway.holders[contested] = []string{"client:laptop"}
	shop, bystander := m.join(), m.join()

	t.Run("before the announcement", func(t *testing.T) {
		if !blog.refuses(shop) {
			t.Error("a host that has announced nothing is accepted, as it would be at the end of a partition")
		}
	})

	shop.has("shop", true)
	gateway.restart()

	t.Run("only the other network is refused", func(t *testing.T) {
		for _, h := range []*testHost{blog, blog2, gateway} {
			if !h.refuses(shop) {
				t.Errorf("host %d accepts shop's host", h.id[0])
			}
			if !shop.refuses(h) {
				t.Errorf("shop's host accepts host %d", h.id[0])
			}
			if h.refuses(blog) {
				t.Errorf("host %d refuses blog's host", h.id[0])
			}
			if blog.refuses(h) {
				t.Errorf("blog's host refuses host %d", h.id[0])
			}
			if got := h.Misplaced(); len(got) > 0 {
				t.Errorf("host %d has the misplaced addresses %v", h.id[0], got)
			}
		}
	})

	t.Run("each host reports and resolves its own network", func(t *testing.T) {
		for h, want := range map[*testHost]string{blog: "blog", gateway: "blog", shop: "shop"} {
			text := "the networks blog, shop share the subnet 10.32.4.0/22, so this host connects only " + want + " in it"
			conflicts := h.Conflicts()
			if len(conflicts) != 1 {
				t.Fatalf("host %d: conflicts = %+v, want one", h.id[0], conflicts)
			}
			if conflicts[0].Text != text {
				t.Errorf("host %d: Text = %v, want %v", h.id[0], conflicts[0].Text, text)
			}
			if conflicts[0].Hint == "" {
				t.Errorf("host %d: the conflict has no hint", h.id[0])
			}

			resolved := h.Subnets().ByName.All()
			if len(resolved) != 1 {
				t.Fatalf("host %d: networks = %+v, want one", h.id[0], resolved)
			}
			if resolved[0].Name != want {
				t.Errorf("host %d: network = %v, want %v", h.id[0], resolved[0].Name, want)
			}
		}
	})

	t.Run("host without the subnet", func(t *testing.T) {
		if got := bystander.Conflicts(); len(got) > 0 {
			t.Errorf("conflicts = %v, want none", got)
		}
		if got := bystander.Refused(shop.id); len(got) > 0 {
			t.Errorf("refused subnets = %v, want none", got)
		}
	})

	t.Run("one host cannot have both networks", func(t *testing.T) {
		if p, err := shop.Assign("blog"); err == nil {
			t.Errorf("one host has both networks in %v", p)
		}
	})
}

func TestWhoIsRefused(t *testing.T) {
	// side describes how a host uses the contested subnet.
	type side struct {
		assigned   string // a network to which weft has assigned it
		explicit   string // a network that has it from --subnet
		proxied    string // a network of the API proxy, with a running container
		byCIDR     bool   // a workload refers to it by CIDR
		old, stale bool
	}
	setUp := func(h *testHost, s side) {
		if s.assigned != "" {
			h.has(s.assigned, true)
		}
		if s.explicit != "" {
			h.has(s.explicit, false)
		}
		if s.proxied != "" {
			h.runs(s.proxied)
		}
		if s.byCIDR {
			h.holders[contested] = []string{"pod"}
		}
		h.old, h.stale = s.old, s.stale
	}

	for what, tt := range map[string]struct {
		third, here, there side // set up in this order
		hereLater          side
		refused            bool
	}{
		"one explicit subnet": {
			here:  side{explicit: "a"},
			there: side{explicit: "b"},
		},
		"a name that follows an explicit subnet": {
			third: side{explicit: "a"},
			here:  side{assigned: "a"},
			there: side{explicit: "b"},
		},
		"a reference by CIDR": {
			here:  side{assigned: "a"},
			there: side{byCIDR: true},
		},
		"a network of the API proxy": {
			here:  side{assigned: "a"},
			there: side{proxied: "unannounced"},
		},
		"an explicit subnet beside an assigned one": {
			here:    side{explicit: "a"},
			there:   side{assigned: "b"},
			refused: true,
		},
		"a silent older host": {
			here:  side{assigned: "a"},
			there: side{old: true},
		},
		"an older host that disagrees": {
			here:    side{assigned: "a"},
			there:   side{assigned: "b", old: true},
			refused: true,
		},
		"agreement in a restored state": {
			here:    side{assigned: "a", stale: true},
			there:   side{assigned: "a"},
			refused: true,
		},
		"a network that its host has overruled": {
			there:     side{assigned: "b", explicit: "a"},
			hereLater: side{explicit: "a"},
			refused:   true,
		},
	} {
		m := newTestMesh(t, whole)
		here, there := m.join(), m.join()
		if tt.third != (side{}) {
			setUp(m.join(), tt.third)
		}
		setUp(here, tt.here)
		setUp(there, tt.there)
		if tt.hereLater != (side{}) {
			setUp(here, tt.hereLater)
		}

		m.reconcile()
		if got := here.refuses(there); got != tt.refused {
			t.Errorf("%s: refused is %t", what, got)
		}
	}
}

func TestOverruledNetworkGetsNoContainer(t *testing.T) {
	m := newTestMesh(t, whole)
	both := m.join().has("blog", true).has("twin", false)
	remote := m.join().has("twin", false)
	for _, c := range []struct {
		h       *testHost
		network payload.Network
		allowed bool
	}{
		{both, both.docker[0], true},
		{both, both.docker[1], false},
		{both, payload.Network{Subnet: contested}, true}, // a reference by CIDR
		{remote, remote.docker[0], true},
	} {
		if err := c.h.CheckNetwork(c.network); (err == nil) != c.allowed {
			t.Errorf("host %d, network %q: %v", c.h.id[0], c.network.Name, err)
		}
	}
}

func TestRestoredClientStaysDisconnected(t *testing.T) {
	for _, format := range []string{"current", "0.5.0"} {
		m := newTestMesh(t, whole)
		gateway := m.join()
		worker := m.join().has("blog", true)
		gateway.holders[contested] = []string{"client:laptop"}
		m.reconcile()
		history, addrFile := maps.Clone(gateway.file), maps.Clone(gateway.addrFile)
		if format == "0.5.0" {
			clear(addrFile)
		}
		clear(gateway.holders)
		worker.down("blog")
		gateway.has("shop", true).runs("shop")

		gateway.file, gateway.addrFile = history, addrFile
		gateway.holders[contested] = []string{"client:laptop"}
		for range 2 {
			gateway.restart()
			got := gateway.Misplaced()
			if len(got) != 1 {
				t.Fatalf("%s: misplaced addresses = %+v, want one", format, got)
			}
			if got[0].Holder != "client:laptop" {
				t.Fatalf("%s: Holder = %q, want \"client:laptop\"", format, got[0].Holder)
			}
			if got[0].For != "blog" {
				t.Fatalf("%s: For = %q, want \"blog\"", format, got[0].For)
			}
			if got[0].Rival.Name != "shop" {
				t.Fatalf("%s: Rival = %q, want \"shop\"", format, got[0].Rival.Name)
			}
		}

		laptop := gateway.Misplaced()[0].Addr
		if got := gateway.Replacement(laptop); got.IsValid() {
			t.Errorf("%s: its network has no subnet, and it would move to %v", format, got)
		}
		if now := worker.up("blog"); now == contested || gateway.Replacement(laptop) != now {
			t.Errorf("%s: blog has %v, and it would move to %v", format, now, gateway.Replacement(laptop))
		}
	}
}

func TestRemovedHostReturns(t *testing.T) {
	m := newTestMesh(t, whole)
	member := m.join()
	runner := m.join().has("blog", true)
	web := runner.runs("blog")
	runner.holders[contested] = []string{"weft:expose"}
	m.reconcile()

	runner.removed = true
	m.reconcile()
	member.has("shop", true).runs("shop")
	runner.removed = false
	m.reconcile()
	if member.yields() || runner.yields() {
		t.Error("a network with a connected container gives up its subnet")
	}
	if !runner.yields(web.Allocation) {
		t.Fatal("a network keeps a contested subnet although its only address was taken over")
	}

	runner.addresses[0].Moved = true
	runner.down("blog")
	if got := runner.misplacedHolders(); !slices.Equal(got, []string{"weft:expose", "web of blog"}) {
		t.Errorf("the misplaced addresses are those of %q", got)
	}
	if !member.refuses(runner) || len(member.Conflicts()) > 0 {
		t.Errorf("the member refuses %v, and reports %v", member.Refused(runner.id), member.Conflicts())
	}
}

func TestCheckReturning(t *testing.T) {
	blog := payload.Network{Name: "blog", Subnet: contested, Assigned: true}
	for want, setUp := range map[string]func(*testHost){
		"<nil>":                          func(h *testHost) { h.has("blog", true) },
		"the subnet of the network shop": func(h *testHost) { h.has("shop", true) },
		"blog has moved":                 func(h *testHost) { h.up("blog") },
		"the default network now has":    func(h *testHost) { h.addresses = []Address{address("tool", pfx("10.32.5.1/12"))} },
	} {
		m := newTestMesh(t, whole)
		setUp(m.join())
		returned := m.join().has("blog", true)
		err := returned.CheckReturning(blog, pfx("10.32.4.9/22"))
		if !strings.Contains(fmt.Sprint(err), want) || returned.yields() != (err != nil) {
			t.Errorf("got %v, want %s; the network yields: %t", err, want, returned.yields())
		}
	}
}

// An idle network, as during the restart of its only container, yields unless it exists on another host too, and has no
// conflict.
func TestSideOfSplitNetworkStays(t *testing.T) {
	m := newTestMesh(t, whole)
	m.join().up("blog")
	here, partner := m.join().has("blog", true), m.join().has("blog", true)
	if here.yields() || partner.yields() {
		t.Error("a host leaves the subnet that it shares with another")
	}
	if got := here.Conflicts(); len(got) != 1 || !strings.Contains(got[0].Text, "blog is split") {
		t.Errorf("the conflicts are %v", got)
	}

	rival := m.join().has("shop", true)
	if !here.yields() {
		t.Error("a host stays in a subnet that another network has")
	}

	rival.down("shop")
	partner.down("blog")
	if !here.yields() {
		t.Error("a host stays in a subnet that no other has")
	}
}

func TestDefaultNetworkAndSubnetsStayApart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		arbiter, other, spare := withSpare(t)
		if got := other.Subnets().WithReserved(); !slices.Contains(got, spare) {
			t.Errorf("the allocator avoids %v, but not the spare subnet %v", got, spare)
		}

		other.addresses = []Address{address("stopped", netip.PrefixFrom(spare.Addr().Next(), small.Bits()))}
		other.m.reconcile()
		for i := range 15 {
			if arbiter.up(fmt.Sprint("net", i)) == spare {
				t.Fatalf("network %d gets the subnet of a stopped container on another host", i)
			}
		}

		other.addresses = nil
		time.Sleep(occupiedLinger + time.Second)
		other.m.reconcile()
		if got := arbiter.up("last"); got != spare {
			t.Errorf("the last network gets %v, want %v", got, spare)
		}

		static := address("static", netip.PrefixFrom(spare.Addr().Next().Next(), small.Bits()))
		static.Claimed = true
		other.addresses = []Address{static, address("restored", netip.PrefixFrom(spare.Addr().Next(), small.Bits()))}
		other.m.reconcile()
		if got := other.misplacedHolders(); !slices.Equal(got, []string{"restored"}) {
			t.Errorf("the misplaced addresses are those of %q", got)
		}
	})
}

func TestSubnetsOfRemovedHosts(t *testing.T) {
	for _, old := range []bool{false, true} {
		m := newTestMesh(t, small)
		member, runner := m.join(), m.join()
		runner.old = old
		job := runner.up("job")
		runner.removed = true
		for i := range 15 {
			member.up(fmt.Sprint("net", i))
		}

		got, err := member.Assign("last")
		named := err != nil && strings.Contains(err.Error(), "still hold "+job.String())
		if old != named || (!old && got != job) {
			t.Errorf("the removed host is old: %t; the last network gets %v, %v", old, got, err)
		}
	}
}

// The arbiter's answer proves that it is reachable, and its silence that it is not.
func TestArbiterIsNotProbed(t *testing.T) {
	m := newTestMesh(t, whole)
	arbiter, caller := m.join(), m.join()
	reserve := pfx("10.46.0.0/16")
	m.owned = map[peer.ID][]netip.Prefix{arbiter.id: {pfx("10.32.0.0/13"), pfx("10.40.0.0/14")}, caller.id: {reserve}}
	caller.responds = func(peer.ID) bool {
		t.Error("the arbiter is probed")
		return true
	}

	if got := caller.choice("prod"); reserve.Overlaps(got) {
		t.Errorf("the network gets %v, which is not its first choice", got)
	}

	caller.opts.Call = func(time.Duration, peer.ID, string, []byte) ([]byte, error) { return nil, errors.New("timeout") }
	if got := caller.choice("prod"); !reserve.Overlaps(got) {
		t.Errorf("the network gets %v, whose owner does not answer", got)
	}
}

package addrspace

import (
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"weft/api/report"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/statefile"
)

// The IPAM line of `weft status`, once the ring is seeded.
func TestIPAMStatus(t *testing.T) {
	const (
		part, all = "10.40.0.0/13", "10.32.0.0/12"
		away      = "all IP ranges owned by unreachable peers - use 'rmpeer' if they are dead"
		full      = "waiting for IP(s) to become available"
	)

	for _, tc := range []struct {
		what                       string
		given                      string // to another host
		near, third                bool   // that host is reachable; so is a third that owns nothing
		observer, waiting, priming bool
		want                       string
	}{
		{what: "it has a part", given: part, near: true, want: "ready"},
		{what: "it has a part, and all others are away", given: part, want: "ready"},
		{what: "it has none yet", given: all, near: true, want: "priming"},
		{what: "an observer has none", given: all, near: true, observer: true, want: "idle"},
		{what: "an observer has a part", given: part, near: true, observer: true, want: "ready"},
		{what: "an observer is primed", given: all, near: true, observer: true, priming: true, want: "priming"},
		{what: "somebody waits here", given: all, near: true, waiting: true, want: full},
		{what: "somebody waits at an observer", given: all, near: true, observer: true, waiting: true, want: full},
		{what: "somebody waits, and whoever owns anything is away", given: all, waiting: true, want: away},
		{what: "and who is in reach owns nothing", given: all, third: true, waiting: true, want: away},
		{what: "somebody waits where there is a part, and all others are away", given: part, waiting: true, want: full},
	} {
		f := newBootstrapHost(t)
		sp := f.start()
		sp.seed(t)
		sp.grants(t, peer.ID{9}, tc.given)
		sp.opts.Init.Observer = tc.observer
		if tc.waiting {
			sp.adjustWaiters(1, 0)
		}
		if tc.priming {
			sp.adjustWaiters(0, 1)
		}
		st := *sp.mesh.State()
		st.Hosts = append(slices.Clone(st.Hosts), mesh.Host{ID: peer.ID{9}, Liveness: mesh.Failed}, mesh.Host{ID: peer.ID{8}, Liveness: mesh.Failed})
		sortHosts(st.Hosts)
		for i := range st.Hosts {
			if id := st.Hosts[i].ID; (id == (peer.ID{9}) && tc.near) || (id == (peer.ID{8}) && tc.third) {
				st.Hosts[i].Liveness = mesh.Alive
			}
		}

		b, err := sp.currentRing()
		if err != nil {
			t.Fatal(err)
		}
		if got := sp.buildReport(&ringView{State: &st, Folded: b.Folded, Ledger: b.Ledger}, nil).Status; got != tc.want {
			t.Errorf("%s: %q, want %q", tc.what, got, tc.want)
		}
	}
}

// A host that was launched without a range reports that, even before it joins, unless a call is waiting.
func TestStatusWithoutARange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp := newJoiningHost(t)
		sp.opts.Off = true
		status := func(when, want string) {
			t.Helper()
			if s := sp.Report().Status; s != want {
				t.Errorf("%s: %q, want %q", when, s, want)
			}
		}

		const off = "off (launched with an empty --ipalloc-range)"
		status("before it has joined", off)

		claimed := call(func() error { return claim(t.Context(), sp, "10.32.0.9/12") })
		if ended, err := claimed(); ended {
			t.Fatal(err)
		}
		status("when a claim waits", "awaiting the bootstrap host")

		sp.join(t)
		sp.share(sp.opts.ID)
		if ended, err := claimed(); !ended || err != nil {
			t.Errorf("the claim: ended %v, %v", ended, err)
		}
		status("when it has joined", off)
	})
}

// A host with three quarters of the donors' space is asked first three times out of four. This host, and hosts that
// own nothing in the subnet, are never asked.
func TestDonorsAreWeighted(t *testing.T) {
	host := newBootstrapHost(t)
	sp := host.start()
	sp.seed(t)
	much, little := peer.ID{1}, peer.ID{2}
	for to, prefixes := range map[peer.ID][]string{much: {"10.40.0.0/15", "10.44.0.0/16"}, little: {"10.45.0.0/16"}} {
		for _, p := range prefixes {
			sp.grants(t, to, p)
		}
	}

	first := map[peer.ID]int{}
	const n = 4000
	for range n {
		ids, err := sp.orderDonors(spaceRequest{wholeRange, true})
		if err != nil || len(ids) != 2 || slices.Contains(ids, host.id.ID()) {
			t.Fatalf("the donors are %v (%v)", ids, err)
		}
		first[ids[0]]++
	}
	// The tolerance is seven standard deviations.
	if got := first[much]; got < n*70/100 || got > n*80/100 {
		t.Errorf("the owner of three quarters comes first %d times out of %d", got, n)
	}

	for subnet, whom := range map[string][]peer.ID{"10.44.7.0/24": {much}, "10.45.0.0/16": {little}, "10.32.0.0/24": nil} {
		if ids, err := sp.orderDonors(spaceRequest{pfx(subnet), true}); err != nil || !slices.Equal(ids, whom) {
			t.Errorf("asked for space in %s are %v (%v), want %v", subnet, ids, err, whom)
		}
	}
}

// A donor grants at most half of its space, so its last address must be requested explicitly, and only for a waiting
// container.
func TestLastAddressIsRequestedExplicitly(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.seed(t)
	one, two := peer.ID{1}, peer.ID{2}
	for to, prefixes := range map[peer.ID][]string{one: {"10.45.0.9/32", "10.46.0.0/32"}, two: {"10.45.0.16/31"}} {
		for _, p := range prefixes {
			sp.grants(t, to, p)
		}
	}
	ring, err := sp.currentOwnership()
	if err != nil {
		t.Fatal(err)
	}

	for _, tc := range []struct {
		id           peer.ID
		subnet       string
		needed, idle string
	}{
		{one, "10.45.0.0/24", "10.45.0.9/32", "10.45.0.0/24"},
		{one, "10.45.0.0/16", "10.45.0.9/32", "10.45.0.0/16"},
		{one, "10.32.0.0/12", "10.32.0.0/12", "10.32.0.0/12"}, // there are two
		{one, "10.46.0.0/24", "10.46.0.0/24", "10.46.0.0/24"}, // the network address is reserved
		{two, "10.45.0.0/24", "10.45.0.0/24", "10.45.0.0/24"},
		{two, "10.45.0.16/32", "10.45.0.16/32", "10.45.0.16/32"},
	} {
		for needed, want := range map[bool]string{true: tc.needed, false: tc.idle} {
			if got := wantIn(tc.subnet, needed).prefixFor(tc.id, ring, nil); got != pfx(want) {
				t.Errorf("%v is asked for space in %s, needed %v, by asking for %v, want %s", tc.id, tc.subnet, needed, got, want)
			}
		}
	}

	// The other address is reserved for a subnet's containers.
	if got := wantIn("10.32.0.0/12", true).prefixFor(one, ring, []netip.Prefix{pfx("10.46.0.0/24")}); got != pfx("10.45.0.9/32") {
		t.Errorf("one address is left, but %v is requested", got)
	}
}

func wantIn(subnet string, needed bool) spaceRequest { return spaceRequest{pfx(subnet), needed} }

// A forced takeover is permanent, so it is not a notice. Status does not advise removing the host again until it has
// returned and confirmed.
func TestForcedTakeoverInStatus(t *testing.T) {
	sp := newBootstrapHost(t).start()
	self := ipam.HostID(sp.opts.ID)
	dead := peer.ID{9}
	hosts := append(sp.mesh.State().Hosts, mesh.Host{ID: dead, Liveness: mesh.Failed})
	sortHosts(hosts)
	facts := []ipam.Fact{{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)}}
	check := func(when, takenBy string, takeovers int) (b *ringView) {
		t.Helper()
		b = sp.setView(hosts, self, wholeRange, facts)
		if got := TakenBy(b.State, b.Ledger, dead); got != takenBy {
			t.Errorf("%s it is taken by %q, want %q", when, got, takenBy)
		}
		if ts := sp.Report().Takeovers; len(ts) != takeovers {
			t.Errorf("%s: takeovers = %q, want %d", when, ts, takeovers)
		}
		return b
	}

	facts = append(facts, check("at first", "", 0).Ledger.Force(ipam.HostID(dead)))
	b := check("then", sp.opts.ID.String()+"(host)", 1)

	// With these facts, this host owns the dead host's space.
	facts = append(facts, b.Ledger.Next(sp.env(b))...)
	check("in force", sp.opts.ID.String()+"(host)", 1)
	if n := sp.noticeTexts(nil); len(n) > 0 {
		t.Errorf("notices = %q, want none", n)
	}

	facts = append(facts, ipam.Fact{By: ipam.HostID(dead), Kind: ipam.FactTakeoverConfirmed, Serial: b.Ledger.Takeovers()[0].ID, Host: ipam.HostID(dead)})
	check("when it has come back", "", 1)
}

// A conflict names both hosts and the remedy.
func TestConflictText(t *testing.T) {
	a, b, giver := ipam.HostID{1}, ipam.HostID{2}, ipam.HostID{3}
	show := func(o ipam.HostID) string { return map[ipam.HostID]string{a: "host1", b: "host2", giver: "host3"}[o] }
	p := pfx("10.32.0.0/16")
	for _, c := range []struct {
		of   ipam.Conflict
		want []string
	}{
		{ipam.Conflict{Prefix: p, A: a, B: b}, []string{"10.32.0.0/16", "host1", "host2", "weft reset --force"}},
		{ipam.Conflict{Prefix: p, From: giver, A: a, B: b}, []string{"10.32.0.0/16", "host3 has granted", "host1, which owns it", "host2, which must reattach"}},
	} {
		got := conflictText(c.of, show)
		for _, w := range c.want {
			if !strings.Contains(got, w) {
				t.Errorf("%q lacks %q", got, w)
			}
		}
	}
}

func TestDefaultSubnetNotice(t *testing.T) {
	for _, tc := range []struct {
		name   string
		option netip.Prefix
		want   bool
	}{
		{"inherited", netip.Prefix{}, false},
		{"the mesh's", wholeRange, false},
		{"another", partOfIt, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			sp := joined(t)
			sp.opts.DefaultSubnet = tc.option

			notices := report.Router{NoticeDetails: sp.Notices(strings.Clone, reattach)}
			if got := notices.HasNotice(report.NoticeDefaultSubnet); got != tc.want {
				t.Errorf("the subnet is reported: %t, want %t; the notices are %v", got, tc.want, notices.NoticeDetails)
			}
		})
	}
}

// The notice of a corrupt state file advises a restore only while there is a file to restore.
func TestCorruptStateHint(t *testing.T) {
	h := newBootstrapHost(t)
	path := filepath.Join(h.stateDir, statefile.Name)
	if err := os.WriteFile(path, []byte("garbage"), 0o600); err != nil {
		t.Fatal(err)
	}
	sp := h.start()

	hint := func(t *testing.T) string {
		t.Helper()
		for _, n := range sp.Notices(nil, reattach) {
			if n.Code == report.NoticeStateCorrupt {
				return n.Hint
			}
		}
		t.Fatal("there is no notice of the corrupt file")
		return ""
	}

	t.Run("set aside", func(t *testing.T) {
		if got := hint(t); !strings.HasPrefix(got, "weft stop && weft restore ") {
			t.Errorf("the hint is %q, want a restore", got)
		}
	})

	t.Run("deleted", func(t *testing.T) {
		aside, err := filepath.Glob(path + ".damaged-*")
		if err != nil || len(aside) != 1 {
			t.Fatalf("set aside: %v, %v", aside, err)
		}
		if err := os.Remove(aside[0]); err != nil {
			t.Fatal(err)
		}

		if got := hint(t); got != "" {
			t.Errorf("the hint is %q, want none", got)
		}
	})
}

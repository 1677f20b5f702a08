package addrspace

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/payload"
)

func TestParseInit(t *testing.T) {
	for in, want := range map[string]Init{
		"":            {},
		"consensus":   {},
		"consensus=3": {seedCount: 3},
		"observer":    {Observer: true},
		"seed=a,b":    {seedCount: 2, seedNames: []string{"a", "b"}},
	} {
		got, err := ParseInit(in)
		if err != nil {
			t.Errorf("ParseInit(%q): unexpected error: %v", in, err)
		}
		if got.seedCount != want.seedCount {
			t.Errorf("ParseInit(%q): seedCount = %v, want %v", in, got.seedCount, want.seedCount)
		}
		if got.Observer != want.Observer {
			t.Errorf("ParseInit(%q): Observer = %v, want %v", in, got.Observer, want.Observer)
		}
		if len(got.seedNames) != len(want.seedNames) {
			t.Errorf("ParseInit(%q): seedNames = %+v, want %d", in, got.seedNames, len(want.seedNames))
		}
	}

	for _, in := range []string{"consensus=", "consensus=x", "consensus=33", "seed", "seed=", "seed=a,a", "Observer", "observer=1"} {
		if b, err := ParseInit(in); err == nil {
			t.Errorf("ParseInit(%q) = %+v, want an error", in, b)
		}
	}
}

func TestSeedHosts(t *testing.T) {
	st := &mesh.State{Hosts: []mesh.Host{
		{ID: peer.ID{1}, Record: mesh.Record{Nickname: "host1"}}, {ID: peer.ID{2}, Record: mesh.Record{Nickname: "host2"}},
		{ID: peer.ID{3}, Record: mesh.Record{Nickname: "twin"}}, {ID: peer.ID{4}, Record: mesh.Record{Nickname: "twin"}},
	}}
	id := func(i byte) string { return peer.ID{i}.String() }

	for _, tc := range []struct {
		seeds   []string
		known   []ipam.HostID
		missing []string
	}{
		{[]string{"host2", "host1"}, []ipam.HostID{{1}, {2}}, nil},
		{[]string{"host1", "host9"}, []ipam.HostID{{1}}, []string{"host9"}},
		{[]string{"host1", "twin"}, []ipam.HostID{{1}}, []string{"one of the 2 hosts named twin: give peer IDs to weft set --ipalloc-init"}},
		{[]string{"host1", id(3), id(4)}, []ipam.HostID{{1}, {3}, {4}}, nil},
		{[]string{"host1", id(1)}, []ipam.HostID{{1}}, []string{"a host other than " + id(1) + ", which is the same host as host1: correct the list with weft set --ipalloc-init"}},
	} {
		known, missing := Init{seedNames: tc.seeds}.resolveSeeds(st)
		if !slices.Equal(known, tc.known) || !slices.Equal(missing, tc.missing) {
			t.Errorf("owners of %v = %v, missing %q; want %v and %q", tc.seeds, known, missing, tc.known, tc.missing)
		}
	}
}

// A bootstrap host that has lost its list of seed hosts reports that, and other hosts report which host must name
// them.
func TestStatusWithoutSeedList(t *testing.T) {
	host := newBootstrapHost(t)
	sp := host.start()
	p, err := payload.EncodeFact(
		ipam.Fact{By: ipam.HostID(host.id.ID()), Kind: ipam.FactInit, SeedCount: 2, Named: true})
	sp.appendFact(t, p, err)
	const await = "awaiting the seed hosts"
	status := func(want string) {
		t.Helper()
		if s := sp.Report().Status; s != await+want {
			t.Errorf("status %q, want %q", s, await+want)
		}
	}

	status(" - name them: weft set --ipalloc-init seed=HOST,…")
	sp.opts.Init.seedNames = []string{"host1", "host2"}
	status(": host1, host2")

	b, err := sp.currentRing()
	if err != nil {
		t.Fatal(err)
	}
	st := *b.State
	st.Self = peer.ID{1}
	if s := (statusInputs{}).ipamState(&ringView{State: &st, Folded: b.Folded, Ledger: b.Ledger}, Init{}); s.String() != await+" named by "+hostLabel(&st, ipam.HostID(host.id.ID())) {
		t.Errorf("another host's status: %q", s)
	}
}

// Every ballot is a permanent oplog entry, so an unanswered proposer starts at most 40 a day.
func TestUnansweredBallotsBackOff(t *testing.T) {
	n := 0
	for at := time.Duration(0); at < 24*time.Hour; n++ {
		at += ballotBackoff(n)
	}
	if n > 40 {
		t.Errorf("%d ballots in a day", n)
	}
	if w := ballotBackoff(0); w > 2*time.Second {
		t.Errorf("the first ballot is retried after %v", w)
	}
}

// A request for space before the ring is seeded counts as a waiting container.
func TestRequestBeforeSeedingCountsAsWaiting(t *testing.T) {
	host := newBootstrapHost(t)
	sp := host.start()
	p, err := payload.EncodeFact(ipam.Fact{By: ipam.HostID(host.id.ID()), Kind: ipam.FactInit, SeedCount: 3})
	sp.appendFact(t, p, err)
	wanted := func() bool {
		b, err := sp.currentRing()
		if err != nil {
			t.Fatal(err)
		}
		return sp.env(b).AddressWanted
	}

	if wanted() {
		t.Error("a host counts as waiting before any request")
	}
	if ids, err := sp.orderDonors(spaceRequest{wholeRange, true}); err != nil || !slices.Equal(ids, []peer.ID{host.id.ID()}) {
		t.Errorf("the donors are %v (%v)", ids, err)
	}

	if b, err := sp.Handle(t.Context(), peer.ID{7}, methodAsk, payload.EncodePrefix(wholeRange)); err != nil || len(b) > 0 {
		t.Errorf("the request is granted %x, %v", b, err)
	}
	if !wanted() {
		t.Error("the requesting host does not count as waiting")
	}
}

// The request that tells the voters to seed the ring can arrive after they have done so. It must not move space
// between the first hosts then.
func TestLateRequestKeepsSharesEqual(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		net := simnet.New(1)
		host := newBootstrapHost(t)
		first := host.startOn(net, netip.MustParseAddr("192.168.1.1"))
		second := newHost(t, host.secret).startOn(net, netip.MustParseAddr("192.168.1.2"))
		p, err := payload.EncodeFact(ipam.Fact{By: ipam.HostID(host.id.ID()), Kind: ipam.FactInit, SeedCount: 2})
		first.appendFact(t, p, err)
		if err := second.mesh.AddTargets([]string{"192.168.1.1:6783"}, false); err != nil {
			t.Fatal(err)
		}
		second.adjustWaiters(0, 1)
		time.Sleep(30 * time.Second)
		second.Restore(nil)
		second.ConfirmAlone()

		second.requests.requestFrom = func(ctx context.Context, id peer.ID, w spaceRequest) (bool, error) {
			for range 60 {
				for _, sp := range []*testSpace{first, second} {
					sp.AppendPendingFacts()
					sp.look()
				}
				time.Sleep(time.Second)
			}
			got, err := second.requestOrdinary(context.WithoutCancel(ctx), id, w)
			if err != nil {
				t.Errorf("the request failed: %v", err)
			}
			return got, err
		}
		second.requestFirstGrant(t.Context())

		ring, err := first.currentOwnership()
		if err != nil {
			t.Fatal(err)
		}
		if share := ring.Fraction(wholeRange, func(o ipam.HostID) bool { return o == ipam.HostID(host.id.ID()) }); share != 0.5 {
			t.Errorf("the bootstrap host owns %v of the range, want 0.5", share)
		}
	})
}

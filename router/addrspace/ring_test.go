package addrspace

import (
	"errors"
	"net/netip"
	"testing"
	"time"

	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// forceTakeover tells a host that another has taken over from dead by force, and returns the resulting ring.
func (f *testHost) forceTakeover(sp *testSpace, dead ipam.HostID) *ringView {
	f.t.Helper()
	ring, err := sp.currentRing()
	if err != nil {
		f.t.Fatal(err)
	}

	by := oplogtest.New(f.t, f.secret)
	force := ipam.Fact{
		By:   ipam.HostID(by.ID.ID()),
		Kind: ipam.FactForce,
		Vote: ipam.Vote{Instance: ring.Ledger.Instance(),
			Value: ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{dead, ipam.HostID(by.ID.ID())}}},
	}
	p, err := payload.EncodeFact(force)
	if err != nil {
		f.t.Fatal(err)
	}
	sp.appendFact(f.t, payload.EncodeKept(by.ID.Public(), by.Entry(f.t, oplog.KindIPAM, p)), nil)
	if ring, err = sp.currentRing(); err != nil || len(ring.Ledger.Takeovers()) != 1 {
		f.t.Fatalf("takeovers = %v, %v; want one", ring.Ledger.Takeovers(), err)
	}
	return ring
}

// confirmations counts a host's confirmations of takeovers.
func (f *testHost) confirmations(sp *testSpace) (n int) {
	f.t.Helper()
	b, err := sp.currentRing()
	if err != nil {
		f.t.Fatal(err)
	}
	for _, fact := range b.Folded.Facts {
		if fact.By == ipam.HostID(f.id.ID()) && fact.Kind == ipam.FactTakeoverConfirmed {
			n++
		}
	}
	return n
}

// A joining host learns of a takeover in its first sync, before it has an allocator.
func TestJoiningHostLearnsOfTakeover(t *testing.T) {
	f := newBootstrapHost(t)
	sp := f.start()
	sp.seed(t)
	f.forceTakeover(sp, ipam.HostID(f.id.ID()))

	// There is no allocator until Restore is called.
	sp.alloc = nil
	for _, err := range sp.AppendPendingFacts() {
		t.Error(err)
	}
	if n := f.confirmations(sp); n != 1 {
		t.Errorf("it confirms the takeover %d times", n)
	}

	sp.Restore(nil)
	if as, _, err := sp.tryAllocate("c", netip.Prefix{}); !errors.Is(err, ipam.ErrNotReady) {
		t.Errorf("it allocates %v before it has applied the ring (%v)", as, err)
	}
}

// Space that a host grants while it appends other facts must not become usable again through an outdated ring.
func TestAllocatorNeverGetsOlderRing(t *testing.T) {
	host := newBootstrapHost(t)
	sp := host.start()
	sp.presence.startedAt = time.Now().Add(-2 * deadAfter)
	sp.seed(t)
	dead := oplogtest.New(t, host.secret)
	p, err := payload.EncodeGrant(ipam.Grant{Prefix: pfx("10.40.0.0/13"), From: ipam.HostID(host.id.ID()), To: ipam.HostID(dead.ID.ID()), Version: 2})
	sp.appendFact(t, p, err)
	outdated := host.forceTakeover(sp, ipam.HostID(dead.ID.ID()))
	e := sp.env(outdated)

	answer, err := sp.grantSpace(peer.ID{9}, wholeRange)
	if err != nil {
		t.Fatal(err)
	}
	given, err := payload.ParseGift(answer)
	if err != nil || len(given.Grants) != 1 {
		t.Fatalf("got %d grants, %v; want 1", len(given.Grants), err)
	}

	for _, err := range sp.appendFacts(outdated, e) {
		t.Error(err)
	}
	if n := host.confirmations(sp); n != 1 {
		t.Fatalf("it confirms the takeover %d times", n)
	}
	g, err := payload.ParseGrant(host.id.ID(), given.Grants[0].Payload, host.secret.MeshID())
	if err != nil {
		t.Fatal(err)
	}
	if as, _, err := sp.tryAllocate("c", g.Prefix); !errors.Is(err, ipam.ErrNoSpace) {
		t.Errorf("%v was granted to another host, but %v is allocated here (%v)", g.Prefix, as, err)
	}
}

// watchedStore exposes oplog entries before they are written to disk.
type watchedStore struct {
	mesh.Store
	look func(raw []byte)
}

func (s watchedStore) Apply(bucket string, put map[string][]byte, del []string) error {
	if bucket == "log" {
		for _, raw := range put {
			s.look(raw)
		}
	}
	return s.Store.Apply(bucket, put, del)
}

// A host that was taken over stops allocating from its former space before it confirms the takeover.
func TestAllocationStopsBeforeConfirmation(t *testing.T) {
	host := newBootstrapHost(t)
	look := func([]byte) {}
	host.store = func(s mesh.Store) mesh.Store { return watchedStore{s, func(raw []byte) { look(raw) }} }
	sp := host.start()
	sp.seed(t)
	if _, _, err := sp.tryAllocate("c", netip.Prefix{}); err != nil {
		t.Fatal(err)
	}

	host.forceTakeover(sp, ipam.HostID(host.id.ID()))
	looked := 0
	look = func(raw []byte) {
		e, err := oplog.ParseEntry(raw)
		if err != nil {
			t.Fatal(err)
		}
		s, err := payload.ParseFact(host.id.ID(), e, host.secret.MeshID())
		if err != nil || s.Fact.Kind != ipam.FactTakeoverConfirmed {
			return
		}
		looked++
		if as, _, err := sp.tryAllocate("d", netip.Prefix{}); err == nil {
			t.Errorf("it allocates %v while it confirms its own takeover", as)
		}
	}

	for _, err := range sp.AppendPendingFacts() {
		t.Error(err)
	}
	if looked != 1 {
		t.Errorf("it confirms the takeover %d times", looked)
	}
}

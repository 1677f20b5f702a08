package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

// onFailingDisk starts the only host of a mesh. Its oplog cannot be written while full is set.
func onFailingDisk(t *testing.T) (sp *testSpace, full *bool) {
	t.Helper()
	f, full := newBootstrapHost(t), new(bool)
	f.store = func(s mesh.Store) mesh.Store {
		return hookedStore{Store: s, hook: func(_ map[string][]byte, write func() error) error {
			if *full {
				return syscall.ENOSPC
			}
			return write()
		}}
	}
	sp = f.start()
	sp.seed(t)
	return sp, full
}

func wantError(t *testing.T, what string, err error, text string) {
	t.Helper()
	if err == nil || !strings.Contains(api.Describe(err), text) {
		t.Errorf("%s: %v, want an error with %q", what, err, text)
	}
}

func errorOf[T any](_ T, err error) error { return err }

func TestInvalidCallsAreRefused(t *testing.T) {
	sp, _ := onFailingDisk(t)
	caller, subnet := peer.ID{9}, payload.EncodePrefix(partOfIt)
	third := oplogtest.New(t, secret.New())
	grant := ipam.Grant{Prefix: partOfIt, From: ipam.HostID(third.ID.ID()), To: ipam.HostID(sp.opts.ID), Version: 2}
	gift := payload.Gift{Grants: []oplog.Entry{third.Grant(t, grant)}}.Encode()
	before := countRingEntries(sp.mesh.State())

	for _, c := range []struct {
		from   peer.ID
		method string
		body   []byte
		want   string
	}{
		{caller, "space.later", nil, "unknown call"},
		{caller, methodAsk, subnet[1:], "malformed"},
		{caller, methodReserve, nil, "malformed"},
		{caller, methodOccupancy, subnet[:3], "malformed"},
		{caller, methodTake, caller[1:], "malformed"},
		{caller, methodHand, []byte{0}, "malformed"},
		{caller, methodReserve, subnet, "not one of the hosts that keep reserves"},
		{caller, methodTake, sp.opts.ID[:], "no other host"},
		{caller, methodHand, gift, "signed by another host"},
		{third.ID.ID(), methodHand, gift, "identity key is unknown"},
	} {
		wantError(t, c.method, errorOf(sp.Handle(t.Context(), c.from, c.method, c.body)), c.want)
	}
	if got := countRingEntries(sp.mesh.State()); got != before {
		t.Errorf("the refused calls have written %d entries", got-before)
	}
}

// A requester gives up on a subnet only if all owners report that it is full.
func TestOnlyAFullHostReportsItsOccupancy(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp, _ := onFailingDisk(t)
		subnet := pfx("10.32.1.0/30")
		ask := func() ([]byte, error) {
			return sp.Handle(t.Context(), peer.ID{9}, methodOccupancy, payload.EncodePrefix(subnet))
		}
		for _, key := range []string{"web", "db"} {
			wantError(t, "before "+key, errorOf(ask()), "has a free address")
			if _, _, err := sp.tryAllocate(key, subnet); err != nil {
				t.Fatal(err)
			}
		}

		want := payload.Occupancy{Owned: 4, Held: sp.holds("db")[0].Addr.Addr(), For: ipam.Hold}
		sp.Free("db")
		if reply, err := ask(); err != nil || !slices.Equal(reply, want.Encode()) {
			t.Errorf("the reply is %x, %v; want %+v", reply, err, want)
		}
	})
}

func TestHostOutsideAMeshRefusesRequests(t *testing.T) {
	sp, ctx, other := newJoiningHost(t), t.Context(), peer.ID{9}
	subnet := payload.EncodePrefix(partOfIt)
	for what, err := range map[string]error{
		"occupancy":     errorOf(sp.Handle(ctx, other, methodOccupancy, subnet)),
		"reserve":       errorOf(sp.Handle(ctx, other, methodReserve, subnet)),
		"takeover":      errorOf(sp.Handle(ctx, other, methodTake, other[:])),
		"rmpeer":        errorOf(sp.RemovePeer(ctx, "other", false)),
		"rmpeer --dead": errorOf(sp.RemoveDead(ctx, 0, false)),
		"request":       errorOf(sp.requestOrdinary(ctx, other, spaceRequest{subnet: partOfIt})),
		"static IP":     errorOf(sp.requestSpace(ctx, other, methodAsk, partOfIt)),
		"find donors":   errorOf(sp.orderDonors(spaceRequest{subnet: partOfIt})),
		"attachment":    sp.CheckAllocated("web", nil, nil),
	} {
		if err == nil {
			t.Errorf("%s: no error", what)
		}
	}

	// It owns nothing, so nothing holds up its reset.
	r, err := sp.BeginReset(ctx, true)
	if err != nil {
		t.Fatal(err)
	}
	if to, err := r.FindRecipient(ctx); !to.IsZero() || err != nil || r.BreaksQuorum() || r.AbsentVoters() != nil {
		t.Errorf("the reset finds the recipient %v, %v, or misses voters", to, err)
	}
}

// What is not on disk would be forgotten in a crash, so it must not count as done.
func TestFullDiskFailsChangesOfTheRing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp, full := onFailingDisk(t)
		ctx, other := t.Context(), peer.ID{9}
		ring, _ := sp.currentRing()
		*full = true

		errs := map[string]error{
			"grant":           errorOf(sp.Handle(ctx, other, methodAsk, payload.EncodePrefix(partOfIt))),
			"forced takeover": errorOf(sp.removeHost(ctx, ring, mesh.Host{ID: other, Liveness: mesh.Failed}, true)),
		}
		r, err := sp.BeginReset(ctx, true)
		if err != nil {
			t.Fatal(err)
		}
		errs["handover"] = r.Finish(ctx, other)
		for what, err := range errs {
			if !errors.Is(err, syscall.ENOSPC) {
				t.Errorf("%s: %v, want the disk's error", what, err)
			}
		}
		if ring, _ := sp.currentRing(); !slices.Equal(ring.Ledger.Usable(), []netip.Prefix{wholeRange}) {
			t.Errorf("the host may use %v, want the whole range", ring.Ledger.Usable())
		}
	})
}

func TestFailedCompletionOfATakeoverIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp, full := onFailingDisk(t)
		dead := peer.ID{9}
		sp.grants(t, dead, "10.40.0.0/13")
		ring, _ := sp.currentRing()
		fact, err := payload.EncodeFact(ring.Ledger.Force(ipam.HostID(dead)))
		sp.appendFact(t, fact, err)
		time.Sleep(2 * deadAfter)

		*full = true
		if err := errors.Join(sp.AppendPendingFacts()...); !errors.Is(err, syscall.ENOSPC) {
			t.Errorf("on a full disk: %v, want its error", err)
		}
	})
}

func TestAllocationSaysWhyItIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp := joined(t)
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		allocate := func(key, arg string) error {
			kind, text, _ := strings.Cut(arg, ":")
			a := ipam.AddrArg{Prefix: pfx(text)}
			if kind == "ip" {
				a.Kind = ipam.ArgIP
			}
			_, _, err := sp.Allocate(ctx, key, a)
			return err
		}
		if err := allocate("web", "ip:10.32.0.9/12"); err != nil {
			t.Fatal(err)
		}
		wantError(t, "an address in use", allocate("db", "ip:10.32.0.9/12"), "weft containers")
		wantError(t, "a subnet outside the range", allocate("db", "net:192.168.0.0/24"), "shows the range")

		sp.opts.Overlaps = func(netip.Prefix) error { return errors.New("on the LAN") }
		wantError(t, "an address of the LAN", allocate("db", "ip:192.168.0.9/24"), "on the LAN")
		wantError(t, "an unusable address", allocate("db", "ip:224.0.0.10/24"), "cannot be assigned")
		wantError(t, "an unusable subnet", allocate("db", "net:224.0.0.0/24"), "cannot be assigned")

		sp.opts.Off = true
		wantError(t, "without a range", allocate("db", "net:10.32.0.0/24"), "allocates nothing")
		wantError(t, "prime without a range", sp.Prime(ctx), "allocates nothing")
		if got := sp.holds("db"); len(got) > 0 {
			t.Errorf("the refused container holds %v", got)
		}
	})
}

// A failed attachment leaves a container with the addresses that it had.
func TestAddressesAreUndoneMovedAndHeld(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp := joined(t)
		addr := netip.MustParseAddr("10.32.0.9")
		take := func(bits int) ipam.Allocation {
			al, _, err := sp.claimStaticIP(t.Context(), "web", netip.PrefixFrom(addr, bits))
			if err != nil {
				t.Fatal(err)
			}
			return al
		}
		had := []ipam.Allocation{take(12)}
		sp.UndoAllocate(take(24), had)
		if got := sp.holds("web"); !slices.Equal(got, had) {
			t.Errorf("after undoing a change of length: %v, want %v", got, had)
		}

		sp.Move(addr, "web", "next")
		moved := sp.holds("next")
		if len(moved) != 1 || len(sp.holds("web")) > 0 || sp.HoldFor("heir", addr, wholeRange) {
			t.Fatalf("after the move, the containers hold %v and %v, or a third may", sp.holds("web"), moved)
		}

		sp.UndoAllocate(moved[0], nil)
		if len(sp.holds("next")) > 0 || !sp.HoldFor("heir", addr, wholeRange) {
			t.Fatal("a new address is not released by undoing it")
		}
		sp.Restore(nil) // holds outlast the allocator
		sp.share(sp.opts.ID)
		if al, _, err := sp.tryAllocate("heir", wholeRange); err != nil || al.Addr.Addr() != addr {
			t.Errorf("the heir gets %v, %v; want %v", al, err, addr)
		}
	})
}

func TestRemovalFromStartToReturn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(2)
		a, b, c := h.live[0], h.live[1], h.add(time.Hour) // an ephemeral host is not expected back
		if !h.within(time.Minute, func() bool { return a.sees(c) == mesh.Alive }) {
			t.Fatal("the third host does not join")
		}
		ctx, dead := t.Context(), c.id.ID()
		propose := func(from peer.ID) error { return errorOf(a.Handle(ctx, from, methodTake, dead[:])) }
		wantError(t, "itself", errorOf(a.RemovePeer(ctx, a.name, true)), "cannot remove itself")
		wantError(t, "an unknown ID", errorOf(a.RemovePeer(ctx, peer.ID{9}.String(), true)), peer.ID{9}.String())
		wantError(t, "a proposal for a live host", propose(b.id.ID()), "was seen here")
		if !a.Responds(dead) || a.Responds(peer.ID{9}) {
			t.Error("Responds does not tell a live host from an unknown one")
		}

		h.vanish(c)
		if !h.within(time.Minute, func() bool { return a.sees(c) == mesh.Failed }) {
			t.Fatal("the failure goes unnoticed")
		}
		wantError(t, "just after the failure", errorOf(a.RemovePeer(ctx, c.name, false)), "try again in")
		if rep := a.Report(); len(rep.Electors) != 2 || rep.ReachableElectors != 2 {
			t.Errorf("%d of the voters %v are reachable, want both", rep.ReachableElectors, rep.Electors)
		}

		time.Sleep(deadAfter + 5*time.Second)
		if err := propose(b.id.ID()); err != nil {
			t.Fatal(err)
		}
		if propose(peer.ID{9}) == nil {
			t.Error("a second host may take over too")
		}
		if !h.within(time.Minute, func() bool { return a.IsRemoved(dead) }) {
			t.Fatal("the host is not removed")
		}

		// The removed host gets a tunnel for a while after each contact, so that it learns of its removal.
		rejoins := func() bool {
			removed := a.Removed([]mesh.Host{{ID: dead, Liveness: mesh.Failed}, {ID: b.id.ID()}})
			if _, ok := removed[dead]; !ok || len(removed) != 1 || len(removed[dead].Regranted) > 0 {
				t.Fatalf("removed hosts = %v, want only %v, without addresses", removed, dead)
			}
			return removed[dead].Rejoining
		}
		before := rejoins()
		a.NoteContact(dead)
		during := rejoins()
		time.Sleep(rejoinWindow)
		if after := rejoins(); before || !during || after {
			t.Errorf("it has a tunnel before a contact: %t, at it: %t, and later: %t", before, during, after)
		}
	})
}

func TestResetOfMoreThanOneBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) { resetFragmented(t, 2, maxBatch+20) })
}

// A recipient that never answers stalls the handover after the first batch, which has the largest blocks.
func TestStalledHandoverSaysWhatIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp, _ := onFailingDisk(t)
		var drafts []oplog.Draft
		for i := range maxBatch {
			block := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, byte(i), 0}), 25)
			body, err := payload.EncodeGrant(ipam.Grant{
				Prefix: block, From: ipam.HostID(sp.opts.ID), To: ipam.HostID{8}, Version: 2,
			})
			if err != nil {
				t.Fatal(err)
			}
			drafts = append(drafts, ipamDraft(body))
		}
		if _, err := sp.mesh.Append(drafts...); err != nil {
			t.Fatal(err)
		}

		r, err := sp.BeginReset(t.Context(), true)
		if err != nil {
			t.Fatal(err)
		}
		// Besides the gaps between those grants, the host owns a /16, a /15, a /14 and a /13.
		wantError(t, "the handover", r.Finish(t.Context(), peer.ID{9}), "stalled with 4 ranges left")
		ring, _ := sp.currentRing()
		left := ring.Ledger.Usable()
		if len(left) != 4 || left[0].Bits() != 25 || left[3].Bits() != 25 || sp.Report().RangesToHandOver != 4 {
			t.Errorf("%v are left, and status shows %d; want 4 small blocks", left, sp.Report().RangesToHandOver)
		}
	})
}

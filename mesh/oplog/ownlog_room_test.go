package oplog

import (
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/peer"
)

func numberedDrafts(kind Kind, n int) (drafts []Draft) {
	for i := range n {
		drafts = append(drafts, Draft{kind, fmt.Appendf([]byte{1, OpSet}, "%d", i)})
	}
	return drafts
}

// reopen opens the next epoch, as the mesh does, and returns its snapshot.
func reopen(t *testing.T, own *OwnLog, s logAuthor, obsolete func([]byte) bool) []Draft {
	t.Helper()
	next := own.PrepareEpoch(0)
	snapshot, _ := next.Snapshot(nil, false, obsolete)
	if _, err := next.Sign(s.id, s.secret, 1, snapshot, nil); err != nil {
		t.Fatal(err)
	}
	own.CommitEpoch(next, time.Now())
	return snapshot
}

func appendDrafts(t *testing.T, own *OwnLog, s logAuthor, drafts ...Draft) {
	t.Helper()
	entries, err := own.Sign(s.id, s.secret.MeshID(), drafts)
	if err != nil {
		t.Fatal(err)
	}
	own.Append(entries)
}

// Names cannot take the room that grants need, and a full oplog can still announce a stop or a departure.
func TestNamesLeaveRoomForFacts(t *testing.T) {
	own, _ := opened(t)
	room := Room(nil)
	for name, c := range map[string]struct {
		drafts []Draft
		fits   bool
	}{
		"as many names as fit": {numberedDrafts(KindName, room), true},
		"one more name":        {numberedDrafts(KindName, room+1), false},
		"as many facts as fit": {numberedDrafts(KindIPAM, room+reservedEntries), true},
		"one more fact":        {numberedDrafts(KindIPAM, room+reservedEntries+1), false},
	} {
		if got := own.HasRoom(c.drafts); got != c.fits {
			t.Errorf("room for %s = %t", name, got)
		}
	}

	var full []Entry
	for _, d := range numberedDrafts(KindIPAM, MaxSnapshot) {
		full = append(full, Entry{Kind: d.Kind, Payload: d.Payload})
	}
	if !hasRoom(full, 0, []Draft{{Kind: KindHost}, {Kind: KindDepart}}) {
		t.Error("a full oplog has no room for a host record and a departure")
	}
}

func TestOversizedSnapshotOmitsTheLastNames(t *testing.T) {
	names, fact := numberedDrafts(KindName, Room(nil)+2), Draft{KindIPAM, []byte("grant")}
	got, omitted := new(NextEpoch).Snapshot(append(names, fact), true, nil)
	if want := slices.Concat(names[:len(names)-3], []Draft{fact}); omitted != 3 || !reflect.DeepEqual(got, want) {
		t.Errorf("the snapshot has %d entries and omits %d, want the fact and all but 3 names", len(got), omitted)
	}
}

// This host must not sign what its peers would refuse.
func TestOwnEntriesKeepTheLimits(t *testing.T) {
	own, s := opened(t)
	oversized := []Draft{{KindName, make([]byte, maxPayload+1)}}
	if _, err := own.Sign(s.id, s.secret.MeshID(), oversized); err == nil {
		t.Error("an oversized entry was signed")
	}
	if _, err := own.PrepareEpoch(0).Sign(s.id, s.secret, 1, oversized, nil); err == nil {
		t.Error("a snapshot with an oversized entry was signed")
	}
	if _, err := own.PrepareEpoch(0).Sign(s.id, s.secret, 1, make([]Draft, MaxSnapshot), nil); !errors.Is(err, ErrLogFull) {
		t.Errorf("an oversized snapshot: %v, want ErrLogFull", err)
	}

	own.openEpoch.entries = make([]Entry, maxLogEntries-1)
	if _, err := own.Sign(s.id, s.secret.MeshID(), numberedDrafts(KindName, 1)); err != nil {
		t.Errorf("the epoch's last entry: %v", err)
	}
	if _, err := own.Sign(s.id, s.secret.MeshID(), numberedDrafts(KindName, 2)); !errors.Is(err, ErrLogFull) {
		t.Errorf("an entry after the last: %v, want ErrLogFull", err)
	}
}

func TestCompactionIsDueWhenTheOplogHasGrown(t *testing.T) {
	for _, c := range []struct {
		snapshot, entries int
		due               bool
	}{
		{100, 200 + rotateAfter, false},
		{100, 201 + rotateAfter, true},
		{MaxSnapshot / 2, MaxSnapshot * 3 / 4, false},
		{MaxSnapshot / 2, MaxSnapshot * 7 / 8, true}, // before it has doubled, which would not fit
		{MaxSnapshot, MaxSnapshot + rotateAfter, false},
	} {
		own := OwnLog{openEpoch: &epoch{snapshotLen: uint32(c.snapshot), entries: make([]Entry, c.entries)}}
		if got := own.NeedsCompaction(); got != c.due {
			t.Errorf("%+v: due = %t", c, got)
		}
	}
}

// A peer blocks an epoch that lacks facts, unless the epoch shows that they were dropped on purpose.
func TestPeersFollowACompaction(t *testing.T) {
	own, s := opened(t)
	other := newReplica()
	expect := func(when string, want ...string) {
		t.Helper()
		if err := syncTo(t, s.secret, own.replica, other); err != nil {
			t.Fatal(err)
		}
		if got := grantsOf(other, s.id.ID()); !slices.Equal(got, want) {
			t.Errorf("%s: the peer has %v, want %v", when, got, want)
		}
	}
	appendDrafts(t, own, s, Draft{KindIPAM, []byte("old")}, Draft{KindIPAM, []byte("new")})
	expect("at first", "new", "old")

	// The peer misses the epoch that drops the fact.
	reopen(t, own, s, func(fact []byte) bool { return string(fact) == "old" })
	snapshot := reopen(t, own, s, nil)
	expect("after two compactions", "new")

	next := own.PrepareEpoch(0)
	if next.FreesRoom(snapshot) || !next.FreesRoom(nil) || !next.FreesRoom([]Draft{{KindIPAM, []byte("other")}}) {
		t.Error("FreesRoom does not tell whether a snapshot differs from the oplog")
	}
}

func TestDepartureCountsFromTheNextEpoch(t *testing.T) {
	own, s := opened(t)
	appendDrafts(t, own, s, Draft{Kind: KindDepart})
	if own.HasDeparted() {
		t.Error("a host that is still leaving counts as reset")
	}
	reopen(t, own, s, nil)
	if !own.HasDeparted() {
		t.Error("a host that was reset does not know after its restart")
	}
}

// After a restore with its memory, a host has signed two entries with one number. Its next epoch keeps both, and those
// after a gap.
func TestRecoveryKeepsBothSidesOfAFork(t *testing.T) {
	own, s := opened(t)
	appendDrafts(t, own, s, Draft{KindIPAM, []byte("here")})
	lost := s.entry(t, own.Epoch(), 2, Draft{KindIPAM, []byte("lost")})
	late := s.entry(t, own.Epoch(), 4, Draft{KindIPAM, []byte("after a gap")})
	if !own.Receive(lost, gossipFrom(peer.ID{1})) {
		t.Fatal("the other side of the fork is not new")
	}
	before := own.Bytes()
	if own.Receive(lost, gossipFrom(peer.ID{1})) || !own.Receive(late, gossipFrom(peer.ID{1})) {
		t.Error("Receive does not tell new entries from repeated ones")
	}
	if got := own.Bytes() - before; got != len(late.Raw()) || before < len(lost.Raw()) {
		t.Errorf("%d bytes were held, and %d added", before, got)
	}
	if !own.NeedsEpoch(time.Now()) {
		t.Fatal("no new epoch is due")
	}

	reopen(t, own, s, nil)
	got := slices.Sorted(slices.Values(grantsOf(own.replica, s.id.ID())))
	if want := []string{"after a gap", "here", "lost"}; !slices.Equal(got, want) || own.NeedsMerge() {
		t.Errorf("the new epoch has %v, want %v; another is due: %t", got, want, own.NeedsMerge())
	}
}

// Two clones would otherwise open epochs above each other's as fast as they can.
func TestRepeatedRecoveryPausesForLonger(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		own, s := opened(t)
		for i, pauses := range []int{0, 0, 0, 1, 2, 4, 8, 16, 32, 32} {
			own.Receive(s.entry(t, own.Epoch(), 100, Draft{KindIPAM, []byte("clone")}), gossipFrom(peer.ID{1}))
			want := time.Duration(pauses) * RecoveryPause
			if wait, again := own.Pause(time.Now()); wait != want || again != (pauses > 0) {
				t.Fatalf("recovery %d waits %v, %t; want %v", i+1, wait, again, want)
			}
			clear(own.recovered[own.Epoch()].afterGap) // as if the gap had been filled
			reopen(t, own, s, nil)
			if wait, _ := own.Pause(time.Now()); wait != 0 {
				t.Fatalf("with nothing to recover, an epoch waits %v", wait)
			}
		}
	})
}

// A peer that holds part of an epoch that this host has lost confirms nothing, even if their roots are equal.
func TestPeerWithPartialEpochConfirmsNothing(t *testing.T) {
	own, _ := opened(t)
	from, digest := peer.ID{1}, own.replica.Digest()
	ahead := slices.Clone(digest)
	ahead[0].Pending, ahead[0].PendingCount = own.Epoch()+1, 1
	if own.Confirm(from, Holdings{Digest: ahead}, time.Now()) || own.Confirm(from, Holdings{SameRoot: true}, time.Now()) {
		t.Error("the oplog is confirmed")
	}
	if !own.Confirm(from, Holdings{Digest: digest}, time.Now()) {
		t.Error("the oplog is not confirmed once the peer has dropped that epoch")
	}
}

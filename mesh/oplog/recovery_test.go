package oplog

import (
	"slices"
	"testing"
	"time"

	"weft/peer"
)

// A host waits for the rest of a partial epoch of its own oplog until the sender has no more. It then takes in what
// the part adds, and drops the rest. Only the wait for a lower epoch ends by itself.
func TestPartialEpochsAreAwaitedOrDropped(t *testing.T) {
	const lower, higher = 5, 50 << 32
	sender, other, now := peer.ID{1}, peer.ID{2}, time.Now()
	for about, c := range map[string]struct {
		number       uint64
		snapshot     int
		received     []int // indexes of a header, a fact, a name and a departure
		confirmedBy  peer.ID
		syncing      bool
		state, later RecoveryState
		needsEpoch   bool
		kept         int
	}{
		"nothing of value":         {lower, 3, []int{0}, sender, false, Confirmed, Confirmed, false, 0},
		"a fact":                   {lower, 3, []int{0, 1}, sender, false, Receiving, Confirmed, true, 2},
		"a fact after a gap":       {lower, 3, []int{1}, sender, false, Receiving, Confirmed, true, 1},
		"a name after a gap":       {lower, 1, []int{0, 2}, sender, false, Confirmed, Confirmed, false, 1},
		"a departure after a gap":  {lower, 3, []int{3}, other, false, MergePending, MergePending, true, 1},
		"from another peer":        {lower, 3, []int{0}, other, false, Receiving, Confirmed, false, 1},
		"higher, from another one": {higher, 3, []int{0}, other, false, Receiving, Receiving, false, 1},
		"during a sync":            {lower, 3, []int{0}, sender, true, Receiving, Confirmed, false, 1},
		"complete, during a sync":  {lower, 2, []int{0, 1}, sender, true, Receiving, MergePending, false, 2},
	} {
		own, author := opened(t)
		entries := author.write(t, c.number, c.snapshot, Draft{KindIPAM, []byte("fact")}, Draft{Kind: KindName}, Draft{Kind: KindDepart})
		req, size := NewRequest(nil, nil), 0
		for n, i := range c.received {
			if !own.Receive(entries[i], inSyncWith(sender, req)) || own.Receive(entries[i], inSyncWith(sender, req)) {
				t.Errorf("%s: entry %d is not new exactly once", about, i)
			}
			if n < c.kept {
				size += len(entries[i].raw)
			}
		}
		if !c.syncing && (!own.EndSync(req) || own.EndSync(req)) {
			t.Errorf("%s: the sync has not delivered exactly once", about)
		}

		own.Confirm(c.confirmedBy, Holdings{SameRoot: true}, now)
		state, later := own.State(now.Add(PartialPatience-1)), own.State(now.Add(PartialPatience))
		if state != c.state || later != c.later || own.NeedsEpoch(now) != c.needsEpoch || own.Bytes() != size {
			t.Errorf("%s: state %d, later %d, needs an epoch: %t, %d bytes; want %+v", about, state, later, own.NeedsEpoch(now), own.Bytes(), c)
		}
		if c.needsEpoch && (len(reopen(t, own, author, nil)) != 1 || own.NeedsEpoch(now)) {
			t.Errorf("%s: the next epoch has not taken in the entry", about)
		}
	}
}

// A peer holds the start of an epoch that this host has lost. Its root confirms the oplog once that epoch is replaced.
func TestEqualRootsConfirmAfterPartialEpochIsReplaced(t *testing.T) {
	own, author := opened(t)
	holder, now := peer.ID{1}, time.Now()
	lost := Head{Author: own.replica.self, Pending: own.openNumber + 1, PendingCount: 9}

	own.Confirm(holder, Holdings{Digest: []Head{lost}}, now)
	own.Confirm(holder, Holdings{SameRoot: true}, now)
	if got := own.State(now); got != Unconfirmed {
		t.Errorf("the state is %d while the peer holds part of a higher epoch", got)
	}

	reopen(t, own, author, nil)
	own.Confirm(holder, Holdings{SameRoot: true}, now)
	if got := own.State(now); got != Confirmed {
		t.Errorf("the state is %d, although the peer has replaced that epoch", got)
	}
}

// Gossip about an earlier epoch is no sign of a loss, and an oversized snapshot could never be merged.
func TestRecoveryIgnoresUselessEntries(t *testing.T) {
	own, author := opened(t)
	if own.Receive(author.write(t, 5, 1)[0], gossipFrom(peer.ID{1})) || own.Receive(author.write(t, 50<<32, MaxSnapshot+1)[0], gossipFrom(peer.ID{1})) {
		t.Error("a useless entry was taken")
	}
	if !own.Receive(author.write(t, 50<<32, MaxSnapshot)[0], gossipFrom(peer.ID{1})) {
		t.Error("the largest snapshot was refused")
	}
}

// At the limit, recovery drops the idlest epoch that adds nothing, then the lowest partial one, and never one with
// facts that are still to be merged.
func TestWhichRecoveredEpochIsDropped(t *testing.T) {
	own, author := opened(t)
	receive := func(number uint64, facts []string, entries int) {
		for _, p := range author.past(t, number, facts, nil)[:entries] {
			own.Receive(p, inSyncWith(peer.ID{1}, NewRequest(nil, nil)))
		}
	}
	fact := []string{"fact"}
	receive(1, fact, 1)
	receive(2, fact, 1)
	receive(3, nil, 1)
	receive(4, nil, 1)
	receive(3, nil, 1)
	for i := range uint64(maxRecovered - 4) {
		receive(10+i, fact, 2)
	}

	for i, dropped := range []uint64{4, 3, 1, 2, 104} {
		receive(uint64(100+i), fact, 2)
		if own.recovered[dropped] != nil || len(own.recovered) != maxRecovered {
			t.Fatalf("step %d: epoch %d is kept, among %d", i, dropped, len(own.recovered))
		}
	}
	if got := own.State(time.Now()); got != MergePending {
		t.Errorf("without room, the state is %d, although syncs are running", got)
	}
}

// A sync may repeat only so many entries, and invented authors do not make its bookkeeping grow without end.
func TestUnwantedEntriesEndASync(t *testing.T) {
	known := Entry{Author: peer.ID{1}, Epoch: 1, Seq: 1}
	req := NewRequest([]Head{{Author: known.Author, Epoch: 1, Seq: 1}}, nil)
	if err := req.Receive(slices.Repeat([]Entry{known}, maxUnwanted)); err != nil {
		t.Errorf("at the limit: %v", err)
	}
	if err := req.Receive([]Entry{known}); err != ErrUnwanted {
		t.Errorf("beyond the limit: %v", err)
	}

	req = NewRequest(nil, nil)
	for i := range 2*MaxAuthors + 1 {
		_ = req.Receive([]Entry{{Author: peer.ID{byte(i), byte(i >> 8)}, Epoch: 1, Seq: 1}})
	}
	if len(req.lastReceived) != 2*MaxAuthors || req.unwantedCount != 1 {
		t.Errorf("%d authors are tracked, and %d entries unwanted", len(req.lastReceived), req.unwantedCount)
	}
}

// Verification skips an invalid entry of any kind, and ends there if the caller says so.
func TestVerificationEndsOnRequest(t *testing.T) {
	_, author := opened(t)
	_, stranger := opened(t)
	good, foreign := author.epoch(t, 1, 1, 1), stranger.epoch(t, 1, 1, 1)
	forged := good[1].Entry
	forged.raw = append(slices.Clone(forged.raw[:len(forged.raw)-1]), ^forged.raw[len(forged.raw)-1])

	for about, bad := range map[string]Entry{"a foreign header": foreign[0].Entry, "an unknown author": foreign[1].Entry, "a wrong signature": forged} {
		for proceed, want := range map[bool]int{true: 2, false: 1} {
			entries, keys := newReplica().FilterNew([]Entry{good[0].Entry, bad, good[1].Entry}, FromSync)
			if got := VerifyEntries(entries, keys, author.secret, func(Entry, error) bool { return proceed }); len(got) != want {
				t.Errorf("%s, proceeding %t: %d entries, want %d", about, proceed, len(got), want)
			}
		}
	}
}

// A peer gets what it lacks of an epoch that is blocked here.
func TestBlockedEpochIsSentOnce(t *testing.T) {
	_, author := opened(t)
	r := newReplica()
	mergeRequested(r, author.past(t, 1, []string{"a"}, nil), author.past(t, 2, []string{"b", "c"}, nil))
	for head, want := range map[Head]int{
		{Epoch: 1}: 3, {Epoch: 2}: 0, {Pending: 2, PendingCount: 1}: 2, {Pending: 2, PendingCount: 3}: 0, {Pending: 2, PendingCount: 9}: 0,
	} {
		if got := len(slices.Concat(r.feeds[author.id.ID()].missingBlockedEntries(head)...)); got != want {
			t.Errorf("%+v is sent %d entries, want %d", head, got, want)
		}
	}
}

// A host keeps its own oplog after its departure, and does not take that departure for a tombstone.
func TestOwnDepartedLogDoesNotExpire(t *testing.T) {
	own, author := opened(t)
	r, now := own.replica, time.Now()
	if r.SettleDepartures([]Entry{author.entry(t, 5, 2, Draft{Kind: KindDepart}).Entry, departureOf(1)}, FromDisk, &Change{}) {
		t.Error("a departure of this host or of an unknown one was kept")
	}

	appendDrafts(t, own, author, Draft{Kind: KindDepart})
	for _, at := range []time.Time{now, now.Add(tombstoneKeep)} {
		r.Expire(at, noneRequired, &Change{})
	}
	if len(r.Log(r.self)) != 2 {
		t.Errorf("oplog = %v", r.Log(r.self))
	}
}

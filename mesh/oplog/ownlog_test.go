package oplog

import (
	"encoding/binary"
	"slices"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

// opened returns the oplog of a host that has opened its first epoch.
func opened(t *testing.T) (*OwnLog, logAuthor) {
	t.Helper()
	s := newLogAuthor(t, secret.New())
	o := NewOwnLog(New(s.id.ID()))
	n := o.PrepareEpoch(0)
	if _, err := n.Sign(s.id, s.secret, 1, nil, nil); err != nil {
		t.Fatal(err)
	}
	o.CommitEpoch(n, time.Now())
	return o, s
}

// A new epoch lists each compacted epoch that some host still holds, however many epochs have followed it. Only a
// snapshot can list them.
func TestSnapshotListsCompactedEpochs(t *testing.T) {
	own, _ := opened(t)
	cur := own.effectiveEpoch()
	for i := range maxCompacted + 100 {
		payload := slices.Concat(binary.BigEndian.AppendUint64(nil, uint64(10+i)), make([]byte, 16))
		cur.entries = append(cur.entries, Entry{Kind: KindCompacted, Payload: payload})
	}
	if n := len(cur.compactedEpochs()); n != 0 {
		t.Errorf("%d compacted epochs were accepted after the snapshot", n)
	}

	cur.snapshotLen = uint32(len(cur.entries))
	own.trackEpoch(7).entries = make([]Entry, 1)
	marks := own.compactableEpochs()
	if len(marks) != maxCompacted+2 {
		t.Fatalf("len(marks) = %v, want %v", len(marks), maxCompacted+2)
	}
	if marks[0].number != 7 {
		t.Errorf("the first epoch = %v, want 7", marks[0].number)
	}
	if marks[1].number != 110 {
		t.Errorf("the second epoch = %v, want 110", marks[1].number)
	}
	if last := marks[len(marks)-1]; last.number != cur.number {
		t.Errorf("the last epoch = %d, want %d", last.number, cur.number)
	}
}

// The number of recovered epochs is limited, and the open epoch is always kept.
func TestRecoveryIsBounded(t *testing.T) {
	if n := maxRecovered * (maxLogBytes + (maxLogEntries+maxAfterGap)*MaxEntry); n > 99<<20 {
		t.Errorf("recovery may hold %d bytes", n)
	}

	own, author := opened(t)
	in := NewRequest(nil, nil)
	e, err := SignEntry(author.id, author.secret.MeshID(), Entry{Epoch: own.Epoch(), Seq: 2, Kind: KindIPAM, Payload: []byte("of a copy")})
	if err != nil {
		t.Fatal(err)
	}

	own.Receive(VerifiedEntry{Entry: e}, inSyncWith(author.id.ID(), in))
	for i := range uint64(3 * maxRecovered) {
		for _, p := range author.past(t, 5+i, []string{string(rune('a' + i))}, nil) {
			own.Receive(p, inSyncWith(author.id.ID(), in))
		}
	}
	if n := len(own.recovered); n != maxRecovered || !own.PeersAreAhead() {
		t.Errorf("%d epochs; the open one among them: %v", n, own.PeersAreAhead())
	}
	size := 0
	for _, e := range own.recovered {
		size += e.size()
	}
	if own.Bytes() != size || size == 0 {
		t.Errorf("%d bytes, want %d", own.Bytes(), size)
	}
}

// A host that has lost its disk recovers its oplog in a sync.
func TestRecoveryStates(t *testing.T) {
	own, author := opened(t)
	now := time.Now()
	from := peer.ID{1}
	in := NewRequest(nil, nil)
	is := func(want RecoveryState, when string) {
		t.Helper()
		if got := own.State(now); got != want {
			t.Errorf("%s: state %d, want %d", when, got, want)
		}
	}
	is(Unconfirmed, "at the start")

	lost := author.past(t, 50<<32, []string{"a"}, nil)
	for _, p := range lost {
		own.Receive(p, inSyncWith(from, in))
		is(Receiving, "during the sync")
	}
	own.EndSync(in)
	is(MergePending, "at its end")

	n := own.PrepareEpoch(0)
	snapshot, _ := n.Snapshot(nil, true, nil)
	if _, err := n.Sign(author.id, author.secret, 1, snapshot, nil); err != nil {
		t.Fatal(err)
	}
	own.CommitEpoch(n, now)
	is(Unconfirmed, "in the next epoch")

	theirs := newReplica()
	mergeRequested(theirs, lost)
	if !own.Confirm(from, Holdings{Digest: theirs.Digest()}, now) || n.Number <= lost[0].Epoch {
		t.Error("a peer that has sent everything does not confirm the oplog")
	}
	is(Confirmed, "confirmed")

	own.Reconfirm(now)
	is(Unconfirmed, "after Reconfirm")
	if own.Confirm(from, Holdings{SameRoot: true}, now) {
		t.Error("a message that was in flight confirms the oplog")
	}
}

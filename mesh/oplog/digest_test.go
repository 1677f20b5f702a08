package oplog

import (
	"bytes"
	"errors"
	"fmt"
	"testing"

	"weft/dev/testenv"
	"weft/mesh/secret"
	"weft/peer"
)

// The cases are those in the comment of missingEffectiveEntries. The effective epoch is 5, and has four entries.
func TestMissingEffectiveEntries(t *testing.T) {
	author := newLogAuthor(t, secret.New())
	entries := author.epoch(t, 5, 2, 2)
	conflicting := author.epochOf(t, 5, 2, 2, func(int) []byte { return []byte("other") })[2]

	fork := func(r *Replica, _ *feed) {
		if err := r.Merge(conflicting, FromSync, &Change{}); !errors.Is(err, ErrFork) {
			t.Fatalf("Merge = %v, want a fork", err)
		}
	}
	depart := func(_ *Replica, f *feed) { f.effective.departure = &f.effective.entries[2] }
	blockLater := func(_ *Replica, f *feed) { f.pending = []*epoch{{number: 6, blocked: true}} }
	var all []Entry
	for _, p := range entries {
		all = append(all, p.Entry)
	}

	for _, tc := range []struct {
		name     string
		here     func(*Replica, *feed)
		theirs   Head
		isAuthor bool
		want     string // the sequence numbers
	}{
		{name: "knows of a fork", here: fork, theirs: Head{Epoch: 5, Seq: 2, Sum: forkedSum}, want: "[]"},
		{name: "knows of the departure", here: depart, theirs: Head{Epoch: 5, Seq: 3}, want: "[]"},
		{name: "unaware of a fork", here: fork, theirs: Head{Epoch: 5, Seq: 2}, want: "[3 3]"},
		{name: "same length, other sum", theirs: Head{Epoch: 5, Seq: 4}, want: "[1 2 3 4]"},
		{name: "equal", theirs: Head{Epoch: 5, Seq: 4, Sum: hashChain(all)}, want: "[]"},
		{name: "shorter", theirs: Head{Epoch: 5, Seq: 2}, want: "[3 4]"},
		{name: "longer", theirs: Head{Epoch: 5, Seq: 9}, want: "[]"},
		{name: "later epoch", theirs: Head{Epoch: 6, Seq: 2}, want: "[]"},
		{name: "later epoch, on the author", theirs: Head{Epoch: 6, Seq: 2, Pending: 5, PendingCount: 1}, isAuthor: true, want: "[1 2 3 4]"},
		{name: "later epoch that is blocked here", here: blockLater, theirs: Head{Epoch: 6, Seq: 2}, want: "[1 2 3 4]"},
		{name: "receiving this epoch", theirs: Head{Epoch: 4, Seq: 2, Pending: 5, PendingCount: 1}, want: "[2 3 4]"},
		{name: "earlier epoch", theirs: Head{Epoch: 4, Seq: 2}, want: "[1 2 3 4]"},
		{name: "no epoch, and a fork here", here: fork, want: "[1 2 3 4 3]"},
	} {
		r := newReplica()
		mergeAll(t, r, entries)
		f := r.feeds[author.id.ID()]
		if tc.here != nil {
			tc.here(r, f)
		}

		var got []uint64
		for _, batch := range f.missingEffectiveEntries(tc.theirs, tc.isAuthor) {
			for _, e := range batch {
				got = append(got, e.Seq)
			}
		}
		if fmt.Sprint(got) != tc.want {
			t.Errorf("%s: the peer is sent %v, want %s", tc.name, got, tc.want)
		}
	}
}

func FuzzParseDigest(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add([]byte{})
	fuzzer.Add(AppendDigest(nil, []Head{{Author: peer.ID{1}, Epoch: 2, Seq: 3, Sum: [8]byte{4}, Pending: 5, PendingCount: 6}, {Author: peer.ID{2}}}))
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		ms, err := ParseDigest(b)
		if err != nil {
			return
		}
		if !bytes.Equal(AppendDigest(nil, ms), b) {
			t.Error("the digest does not round-trip")
		}
		r := newReplica()
		r.EntriesToSend(ms, peer.ID{})
	})
}

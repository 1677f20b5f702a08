package oplog

import (
	"testing"

	"weft/peer"
)

func TestRequestWantsOnlyMissingEntries(t *testing.T) {
	who, forked := peer.ID{1}, peer.ID{2}
	ours := []Head{{Author: who, Epoch: 20, Seq: 5}, {Author: forked, Epoch: 20, Seq: 5}}
	theirs := []Head{{Author: who, Epoch: 20, Seq: 7}, {Author: forked, Epoch: 20, Seq: 5, Sum: [8]byte{1}}}
	req := NewRequest(ours, theirs)
	for i, tc := range []struct {
		author     peer.ID
		epoch, seq uint64
		want       bool
	}{
		{who, 20, 6, true},
		{who, 20, 7, true},
		{who, 20, 7, false}, // a duplicate
		{who, 30, 1, false}, // another epoch by the author; a few unwanted entries are tolerated
		{who, 30, 2, true},
		{who, 10, 3, false}, // superseded
		{who, 20, 5, false}, // the digest shows that this host has it
		{forked, 20, 1, true},
		{forked, 20, 2, true},
		{forked, 20, 2, false},
		{peer.ID{3}, 1, 1, true}, // not known before
	} {
		if got := req.recordArrival(Entry{Author: tc.author, Epoch: tc.epoch, Seq: tc.seq}); got != tc.want {
			t.Errorf("case %d: wants = %v, want %v", i, got, tc.want)
		}
	}
}

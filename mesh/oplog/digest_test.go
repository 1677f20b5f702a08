package oplog

import (
	"bytes"
	"testing"

	"weft/peer"
)

func FuzzParseDigest(f *testing.F) {
	f.Add([]byte{})
	f.Add(AppendDigest(nil, []Mark{{Author: peer.ID{1}, Epoch: 2, Seq: 3, Sum: [8]byte{4}, Pending: 5, PendingCount: 6}, {Author: peer.ID{2}}}))
	f.Fuzz(func(t *testing.T, b []byte) {
		ms, err := ParseDigest(b)
		if err != nil {
			return
		}
		if !bytes.Equal(AppendDigest(nil, ms), b) {
			t.Error("the digest does not round-trip")
		}
		r := newReplica()
		r.Missing(ms, peer.ID{})
	})
}

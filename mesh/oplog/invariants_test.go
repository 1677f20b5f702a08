package oplog

import (
	"testing"

	"weft/peer"
)

// checkReplica fails the test unless a replica is within its limits and its byte count, which started at from, is
// correct.
func checkReplica(t fataler, r *Replica, from int) {
	t.Helper()
	held := from
	for id, f := range r.feeds {
		for _, e := range []*Entry{f.tombstone, f.detachedTombstone} {
			if e != nil {
				held += len(e.raw)
			}
		}
		if len(f.pending) > maxPending {
			t.Fatalf("%d epochs of %v are pending", len(f.pending), id)
		}

		for _, ep := range append([]*epoch{f.effective, f.superseded}, f.pending...) {
			if ep == nil {
				continue
			}
			n, waiting := 0, 0
			for _, e := range ep.entries {
				n += len(e.raw)
			}
			for _, e := range ep.afterGap {
				waiting += len(e.raw)
			}
			if n != ep.bytes {
				t.Fatalf("epoch %d of %v: %d bytes are counted as %d", ep.number, id, n, ep.bytes)
			}
			if waiting != ep.afterGapBytes {
				t.Fatalf("epoch %d of %v: %d bytes after a gap are counted as %d", ep.number, id, waiting, ep.afterGapBytes)
			}
			if n > maxLogBytes {
				t.Fatalf("epoch %d of %v: %d bytes, want at most %d", ep.number, id, n, maxLogBytes)
			}
			if len(ep.entries) > maxLogEntries {
				t.Fatalf("epoch %d of %v: %d entries, want at most %d", ep.number, id, len(ep.entries), maxLogEntries)
			}
			if len(ep.afterGap) > maxAfterGap {
				t.Fatalf("epoch %d of %v: %d entries after a gap, want at most %d",
					ep.number, id, len(ep.afterGap), maxAfterGap)
			}
			held += n + waiting
		}
	}

	if held != r.bytes || held > maxTotalBytes {
		t.Fatalf("%d bytes are held, counted as %d", held, r.bytes)
	}
}

func newReplica() *Replica { return New(peer.ID{}) }

func newIdentity(t testing.TB) *peer.Identity {
	t.Helper()
	id, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return id
}

// dropCovered calls DropCovered as if a sync had delivered all oplogs.
func dropCovered(r *Replica) {
	all := NewRequest(nil, nil)
	for _, id := range r.IDs() {
		all.lastReceived[id] = position{}
	}
	r.DropCovered(all)
}

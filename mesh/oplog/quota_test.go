package oplog

import (
	"errors"
	"testing"

	"weft/mesh/secret"
	"weft/peer"
)

// An epoch that exceeds the byte quota is its author's fault.
func TestByteQuota(t *testing.T) {
	r := newReplica()
	err := deliver(r, &Change{}, fakeEpoch(1, 6000, MaxEntry, 2-6000))
	if f := r.feeds[peer.IDOf(fakeIdentity(1))]; !errors.Is(err, ErrQuota) || f.bytes > maxLogBytes {
		t.Errorf("%d bytes are held, %v", f.bytes, err)
	}
}

// Entries after a gap are buffered up to a limit. The rest are sent again later.
func TestOutOfOrderEntriesAreLimited(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	r := newReplica()
	ps := s.epoch(t, 10, 2, maxAfterGap+50)
	mergeAll(t, r, ps[:1])

	for _, p := range ps[5:] {
		_ = r.Merge(p, FromGossip, &Change{})
	}
	f := r.feeds[s.id.ID()]
	n := 0
	for _, ep := range append(append([]*epoch{}, f.pending...), f.effective) {
		if ep != nil {
			n += len(ep.afterGap)
		}
	}
	if n != maxAfterGap {
		t.Errorf("%d entries are buffered", n)
	}
}

package oplog

import (
	"testing"
	"time"

	"weft/mesh/secret"
)

// Hosts that forget later send the oplog back. It is ignored for a while, unless its author has written since.
func TestForgottenLogIsIgnored(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	id := s.id.ID()
	now := time.Now()
	var all []Entry
	log := s.departedLog(t, 10, "a", "b")
	for _, p := range log {
		all = append(all, p.Entry)
	}
	old := all[:len(all)-1]
	forgetful := func() *Replica {
		r := newReplica()
		mergeRequested(r, log[:len(old)])
		if r.Forget(id, old[:1], now, &Change{}) {
			t.Fatal("an oplog is forgotten that has changed since it was judged")
		}
		if !r.Forget(id, r.Log(id), now, &Change{}) {
			t.Fatal("Forget refused an unchanged oplog")
		}
		if r.Knows(id) {
			t.Fatal("the forgotten author is still known")
		}
		if r.bytes != 0 {
			t.Fatalf("bytes held = %v, want 0", r.bytes)
		}
		if r.Root() != newReplica().Root() {
			t.Fatal("the forgotten oplog still counts in the root")
		}
		return r
	}
	wants := func(r *Replica, es []Entry) int {
		unknown, _ := r.FilterNew(es, FromSync)
		return len(unknown)
	}

	r := forgetful()
	if n := wants(r, old); n > 0 {
		t.Errorf("%d forgotten entries are taken back", n)
	}
	if n := wants(r, all); n != len(all) {
		t.Errorf("with a later entry, %d of %d entries are taken", n, len(all))
	}

	r = forgetful()
	r.Expire(now.Add(forgetKeep), nil, &Change{})
	if n := wants(r, old); n != len(old) || len(r.forgotten) > 0 {
		t.Errorf("after forgetKeep, %d of %d entries are taken", n, len(old))
	}
}

// The start of an oplog arrives in an earlier message than the entries that make it worth keeping.
func TestArrivingLogIsNotForgotten(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	id := s.id.ID()
	now := time.Now()
	log := s.departedLog(t, 10, "a", "b")
	start := log[:len(log)-1]
	r, same, ahead := newReplica(), newReplica(), newReplica()
	mergeRequested(r, start)
	mergeRequested(same, start)
	mergeRequested(ahead, log)
	begin := func(peer *Replica) *Request {
		in := NewRequest(r.Digest(), peer.Digest())
		r.BeginSync(in, peer.Digest())
		return in
	}
	ignoresStart := func() bool { return r.isForgotten(start[0].Entry) }

	in := begin(ahead)
	if r.Forget(id, r.Log(id), now, &Change{}) {
		t.Fatal("an oplog is forgotten while a sync has more of it")
	}

	r.EndSync(in)
	begin(same)
	if !r.Forget(id, r.Log(id), now, &Change{}) {
		t.Fatal("an oplog is kept for a sync that has ended, or that has nothing new")
	}

	begin(same)
	if !ignoresStart() {
		t.Error("a peer that has yet to forget the oplog can send it back")
	}

	begin(ahead)
	if ignoresStart() {
		t.Error("the start of the oplog is ignored, although the peer has later entries")
	}
}

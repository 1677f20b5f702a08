package oplog

import (
	"testing"
	"time"

	"weft/mesh/secret"
)

// Hosts that forget later send the oplog back. It is ignored for a while, unless its author has written since.
func TestForgottenLogIsIgnored(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	id, now := s.id.ID(), time.Now()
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
		if !r.Forget(id, r.Log(id), now, &Change{}) || r.Knows(id) || r.bytes != 0 || r.Root() != newReplica().Root() {
			t.Fatalf("the oplog is not forgotten: %d bytes held", r.bytes)
		}
		return r
	}
	wants := func(r *Replica, es []Entry) int {
		unknown, _ := r.Unknown(es, true)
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

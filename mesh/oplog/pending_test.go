package oplog

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"weft/mesh/secret"
	"weft/peer"
)

// past returns an epoch with some grants in its snapshot and others after it.
func (s logAuthor) past(t fataler, number uint64, snapshot, behind []string) []VerifiedEntry {
	t.Helper()
	var ds []Draft
	for _, g := range slices.Concat(snapshot, behind) {
		ds = append(ds, Draft{KindIPAM, []byte(g)})
	}
	return s.write(t, number, 1+len(snapshot), ds...)
}

// write returns an epoch that consists of a header and the drafts. Its first n entries are the snapshot.
func (s logAuthor) write(t fataler, number uint64, n int, ds ...Draft) []VerifiedEntry {
	t.Helper()
	b := NewEpochHeader(s.id, s.secret, 0, number, uint32(n))
	payload, err := b.MarshalBinary()
	if err != nil {
		t.Fatal(err)
	}
	var out []VerifiedEntry
	for i, d := range append([]Draft{{KindEpochHeader, payload}}, ds...) {
		out = append(out, s.entry(t, number, i+1, d))
	}
	out[0].header = &b
	return out
}

// entry returns an entry other than an epoch header.
func (s logAuthor) entry(t fataler, number uint64, seq int, d Draft) VerifiedEntry {
	t.Helper()
	e, err := SignEntry(s.id, s.secret.MeshID(), Entry{Epoch: number, Seq: uint64(seq), Kind: d.Kind, Payload: d.Payload})
	if err != nil {
		t.Fatal(err)
	}
	return VerifiedEntry{Entry: e}
}

// mergeRequested merges entries as a sync does, and returns the last error.
func mergeRequested(r *Replica, pss ...[]VerifiedEntry) (complaint error) {
	for _, ps := range pss {
		for _, p := range ps {
			if err := r.Merge(p, FromSync, &Change{}); err != nil {
				complaint = err
			}
		}
	}
	return complaint
}

func TestGrantsAreNotWithdrawn(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	id := s.id.ID()
	before := s.past(t, 10, []string{"a"}, []string{"b"})
	forgot := s.past(t, 20, []string{"a"}, nil)
	mended := s.past(t, 30, []string{"b", "a"}, nil)
	later := s.past(t, 20, []string{"a"}, []string{"b"})
	epoch := func(r *Replica) uint64 { return r.Log(id)[0].Epoch }

	one := newReplica()
	if err := mergeRequested(one, before, forgot); !errors.Is(err, ErrMissingFacts) || epoch(one) != 10 {
		t.Fatalf("an epoch without a grant: %v, effective is %d", err, epoch(one))
	}
	if !one.feeds[id].isBlocked(20) {
		t.Error("the epoch is not blocked, so its author would not be informed")
	}

	// A host that has only the epoch without the grant is sent the older epoch.
	two := newReplica()
	if err := mergeRequested(two, forgot); err != nil || epoch(two) != 20 {
		t.Fatalf("merge: error %v, effective epoch %d; want 20", err, epoch(two))
	}
	logs := one.EntriesToSend(two.Digest(), newIdentity(t).ID())
	if len(logs) != 1 || logs[0][0].Epoch != 10 {
		t.Fatalf("EntriesToSend = %v, want one oplog of epoch 10", logs)
	}
	mergeRequested(two, before)
	if epoch(two) != 10 || one.Root() != two.Root() {
		t.Errorf("effective is %d, roots equal: %v", epoch(two), one.Root() == two.Root())
	}

	// Gossip does not restore old epochs: only a host that requested them accepts them.
	three := newReplica()
	mergeRequested(three, forgot)
	for _, p := range before {
		if err := three.Merge(p, FromGossip, &Change{}); err != nil {
			t.Fatal(err)
		}
	}
	if epoch(three) != 20 {
		t.Error("an unrequested old epoch was accepted")
	}

	for name, heal := range map[string][]VerifiedEntry{"in a new epoch": mended, "after the snapshot": later} {
		r := newReplica()
		mergeRequested(r, before, forgot, heal)
		if epoch(r) == 10 {
			t.Errorf("the author repeated the grant %s, but its epoch is still blocked", name)
		}
	}
}

// The epochs of an author that has lost grants may arrive in any order. All hosts end up with the same oplog once
// the author's last epoch contains every grant.
func TestBlockedEpochsAreOrderIndependent(t *testing.T) {
	author := newLogAuthor(t, secret.New())
	rapid.Check(t, func(t *rapid.T) {
		var epochs [][]VerifiedEntry
		var all []string
		for i := range rapid.IntRange(1, 4).Draw(t, "epochs") {
			var gs []string
			for _, g := range all {
				if rapid.Bool().Draw(t, "remembers") {
					gs = append(gs, g)
				}
			}
			fresh := fmt.Sprint("g", i)
			all = append(all, fresh)
			epochs = append(epochs, author.past(t, uint64(10+i), gs, []string{fresh}))
		}
		epochs = append(epochs, author.past(t, 100, all, nil))
		in := slices.Concat(epochs...)
		rng := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "order"), 0))
		rng.Shuffle(len(in), func(i, j int) { in[i], in[j] = in[j], in[i] })

		r := newReplica()
		if err := r.AddHost(author.id.Public(), &Change{}); err != nil {
			t.Fatal(err)
		}
		mergeRequested(r, in)
		// Resend what was dropped because of the limits.
		mergeRequested(r, epochs[len(epochs)-1])
		if es := r.Log(author.id.ID()); len(es) != 1+len(all) || es[0].Epoch != 100 {
			t.Fatalf("%d entries of epoch %d", len(es), es[0].Epoch)
		}
	})
}

// Hosts also converge on the oplog of an author that has lost grants and never returns, whichever parts each of
// them holds and in whatever order they sync.
func TestBlockedEpochsConverge(t *testing.T) {
	sharedSecret := secret.New()
	author := newLogAuthor(t, sharedSecret)
	rapid.Check(t, func(t *rapid.T) {
		var epochs [][]VerifiedEntry
		var all []string
		for i := range rapid.IntRange(1, 4).Draw(t, "epochs") {
			var gs []string
			for _, g := range all {
				if rapid.Bool().Draw(t, "remembers") {
					gs = append(gs, g)
				}
			}
			var behind []string
			if rapid.Bool().Draw(t, "grants") {
				behind = []string{fmt.Sprint("g", i)}
				all = append(all, behind...)
			}
			epochs = append(epochs, author.past(t, uint64(10+i), gs, behind))
		}

		rs := []*Replica{newReplica(), newReplica(), newReplica()}
		for i, r := range rs {
			if err := r.AddHost(author.id.Public(), &Change{}); err != nil {
				t.Fatal(err)
			}
			for _, k := range rapid.SliceOfN(rapid.IntRange(0, len(epochs)-1), 0, 5).Draw(t, fmt.Sprint("heard by ", i)) {
				asked := rapid.Bool().Draw(t, "asked")
				for _, p := range epochs[k] {
					_ = r.Merge(p, sourceOf(asked), &Change{})
				}
			}
		}

		for range 12 {
			for i := range rs {
				for j := range rs {
					if i != j && rs[i].Root() != rs[j].Root() {
						if err := errors.Join(syncTo(t, sharedSecret, rs[i], rs[j]), syncTo(t, sharedSecret, rs[j], rs[i])); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
		}
		if rs[0].Root() != rs[1].Root() || rs[1].Root() != rs[2].Root() {
			for _, r := range rs {
				t.Logf("%v", r.Digest())
			}
			t.Fatal("the replicas do not converge")
		}
	})
}

// Two epochs each lack a grant that the other has, because the author lost its disk and wrote grants before it
// recovered. All hosts keep both epochs, and the author, which has one of them, is sent the other. The simulations
// found this case with seed 9428.
func TestBlockedEpochIsKept(t *testing.T) {
	signer := newLogAuthor(t, secret.New())
	id := signer.id.ID()
	first, second := signer.past(t, 10, []string{"a"}, nil), signer.past(t, 20, []string{"b"}, nil)
	one, two, author := newReplica(), newReplica(), newReplica()

	mergeRequested(one, first, second)
	mergeRequested(two, second, first)
	mergeRequested(author, first)
	if one.Root() != two.Root() {
		t.Error("the result depends on the order")
	}
	if one.Root() == author.Root() {
		t.Error("the root hashes match, so the author would not sync")
	}

	logs := one.EntriesToSend(author.Digest(), id)
	if len(logs) != 1 || len(logs[0]) != 2 || logs[0][0].Epoch != 20 {
		t.Errorf("the author is sent %v", logs)
	}
	if logs := one.EntriesToSend(two.Digest(), peer.ID{1}); len(logs) != 0 {
		t.Errorf("a host that has both epochs is sent %v", logs)
	}

	mergeRequested(one, signer.past(t, 30, []string{"a", "b"}, nil))
	if one.Log(id)[0].Epoch != 30 || len(one.feeds[id].pending) != 0 {
		t.Error("an epoch that has both does not take effect")
	}
}

// An epoch may list arbitrary epochs as compacted without breaking anything.
func FuzzCompacted(f *testing.F) {
	mark := append(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, 10), 1), make([]byte, 8)...)
	f.Add(mark, uint8(2))
	f.Add(bytes.Repeat(mark, 3)[:50], uint8(1))
	f.Add(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, 10), math.MaxUint64), uint8(0))

	f.Fuzz(func(t *testing.T, payload []byte, n uint8) {
		later := &epoch{number: 11, snapshotLen: 2, entries: []Entry{{Kind: KindEpochHeader}, {Kind: KindCompacted, Payload: payload}}}
		marks := later.compactedEpochs()
		if (len(payload)%compactedLen == 0 && len(marks) != len(payload)/compactedLen) || (len(payload)%compactedLen != 0 && marks != nil) {
			t.Fatalf("%d marks of %d bytes", len(marks), len(payload))
		}

		ep := &epoch{number: 10}
		for i := range int(n) {
			ep.entries = append(ep.entries, Entry{Kind: KindIPAM, raw: []byte{byte(i)}})
		}
		if c := ep.compactedCount(marks); c < 0 || c > len(ep.entries) {
			t.Fatalf("%d of %d are covered", c, len(ep.entries))
		}
	})
}

// grantsOf returns an author's effective grants.
func grantsOf(r *Replica, id peer.ID) (out []string) {
	for _, e := range r.Log(id) {
		if e.Kind == KindIPAM {
			out = append(out, string(e.Payload))
		}
	}
	slices.Sort(out)
	return out
}

// The last of three epochs has only the grants of the first. All three are kept, in whatever order they arrive.
func TestHigherEpochDropsNoGrants(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	id := s.id.ID()
	one, two, four := s.past(t, 10, []string{"a"}, nil), s.past(t, 20, []string{"b"}, nil), s.past(t, 40, []string{"a"}, nil)
	for i, order := range [][][]VerifiedEntry{{one, two, four}, {two, one, four}, {two, four, one}, {one, four, two}, {four, two, one}, {four, one, two}} {
		r := newReplica()
		mergeRequested(r, order...)
		dropCovered(r)
		if gs := grantsOf(r, id); !slices.Equal(gs, []string{"a", "b"}) {
			t.Errorf("order %d: the grants are %q", i, gs)
		}
		checkReplica(t, r, 0)

		mergeRequested(r, s.past(t, 50, []string{"a", "b"}, nil))
		if len(r.feeds[id].pending) != 0 || r.Log(id)[0].Epoch != 50 {
			t.Errorf("order %d: an epoch that has all does not take effect", i)
		}
	}
}

// An author's epochs arrive in any order. After syncing, all hosts keep the same epochs, and all grants are
// effective.
func TestGrantsOfAllEpochsAreEffective(t *testing.T) {
	sharedSecret := secret.New()
	s := newLogAuthor(t, sharedSecret)
	id := s.id.ID()
	rapid.Check(t, func(t *rapid.T) {
		var epochs [][]VerifiedEntry
		all := make(map[string]bool)
		for i := range rapid.IntRange(1, maxPending).Draw(t, "epochs") {
			grants := rapid.SliceOfNDistinct(rapid.SampledFrom([]string{"a", "b", "c"}), 0, 3, rapid.ID).Draw(t, "grants")
			for _, g := range grants {
				all[g] = true
			}
			n := rapid.IntRange(0, len(grants)).Draw(t, "in the snapshot")
			epochs = append(epochs, s.past(t, uint64(10+i), grants[:n], grants[n:]))
		}

		rs := []*Replica{newReplica(), newReplica(), newReplica()}
		for _, r := range rs {
			mergeRequested(r, rapid.Permutation(epochs).Draw(t, "order")...)
		}

		for range 6 {
			for i := range rs {
				for j := range rs {
					if i != j && rs[i].Root() != rs[j].Root() {
						if err := errors.Join(syncTo(t, sharedSecret, rs[i], rs[j]), syncTo(t, sharedSecret, rs[j], rs[i])); err != nil {
							t.Fatal(err)
						}
					}
				}
			}
		}
		for _, r := range rs {
			if r.Root() != rs[0].Root() {
				t.Fatalf("one keeps %v, another %v", r.Digest(), rs[0].Digest())
			}
			if gs := grantsOf(r, id); !slices.Equal(gs, slices.Sorted(maps.Keys(all))) {
				t.Fatalf("the grants are %q", gs)
			}
			checkReplica(t, r, 0)
		}
	})
}

// A host has compacted its oplog. An old copy of that host syncs with a peer that was offline, and dies before it
// learns anything. All grants that the host has issued since then are effective on every host.
func TestOldCopyWithdrawsNothing(t *testing.T) {
	sharedSecret := secret.New()
	author := newLogAuthor(t, sharedSecret)
	id := author.id.ID()
	full := author.past(t, 10, []string{"old", "kept"}, nil)
	var es []Entry
	for _, p := range full {
		es = append(es, p.Entry)
	}
	sum := hashChain(es)
	taken := binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(nil, 10), uint64(len(es)))
	taken = append(taken, sum[:]...)
	short := author.write(t, 30, 4, Draft{KindIPAM, []byte("kept")}, Draft{KindCompacted, taken}, Draft{KindIPAM, []byte("new")})
	copied := author.past(t, 20, []string{"old", "kept"}, nil)

	rs := []*Replica{newReplica(), newReplica(), newReplica()}
	mergeRequested(rs[0], full, short)
	mergeRequested(rs[1], full, short)
	mergeRequested(rs[2], full, copied)
	if gs := grantsOf(rs[0], id); !slices.Equal(gs, []string{"kept", "new"}) {
		t.Fatalf("the compacted oplog has %q", gs)
	}

	for range 6 {
		for i := range rs {
			for j := range rs {
				if i != j && rs[i].Root() != rs[j].Root() {
					if err := syncTo(t, sharedSecret, rs[i], rs[j]); err != nil {
						t.Fatal(err)
					}
				}
			}
		}
	}
	for i, r := range rs {
		if gs := grantsOf(r, id); !slices.Equal(gs, []string{"kept", "new", "old"}) || r.Root() != rs[0].Root() {
			t.Errorf("host %d: the grants are %q", i, gs)
		}
	}

	behind := author.entry(t, 30, len(short)+1, Draft{KindIPAM, []byte("newer")})
	mergeRequested(rs[0], []VerifiedEntry{behind})
	if gs := grantsOf(rs[0], id); !slices.Contains(gs, "newer") {
		t.Errorf("a grant appended to a pending epoch is not effective: %q", gs)
	}
}

// The grants of blocked epochs follow the effective oplog.
func TestLogHasGrantsOfBlockedEpochs(t *testing.T) {
	s := newLogAuthor(t, secret.New())
	r := newReplica()
	mergeRequested(r, s.past(t, 10, []string{"a", "b"}, nil), s.write(t, 20, 1, Draft{KindName, []byte("a name")}, Draft{KindIPAM, []byte("b")}, Draft{KindIPAM, []byte("c")}))
	var said []string
	for _, e := range r.Log(s.id.ID())[1:] {
		said = append(said, string(e.Payload))
	}
	if !slices.Equal(said, []string{"a", "b", "c"}) {
		t.Errorf("the oplog contains %q", said)
	}
}

// The cost of checking a replayed old epoch does not grow with the oplog that it is compared with.
func TestGrantLookupCostIsConstant(t *testing.T) {
	author := newLogAuthor(t, secret.New())
	var many []string
	for i := range 1000 {
		many = append(many, fmt.Sprint("grant ", i))
	}
	r := newReplica()
	mergeAll(t, r, author.past(t, 20, many, nil))
	own := r.feeds[author.id.ID()].effective

	for _, c := range []struct {
		grant string
		kept  bool
	}{{many[999], true}, {"another", false}} {
		old := newReplica()
		mergeAll(t, old, author.past(t, 10, []string{c.grant}, nil))
		ep := old.feeds[author.id.ID()].effective
		if n := testing.AllocsPerRun(10, func() {
			if ep.coveredBy(own) != c.kept {
				t.Errorf("grant %s: covered = %v, want %v", c.grant, !c.kept, c.kept)
			}
		}); n > 10 {
			t.Errorf("coveredBy takes %v allocations, want at most 10", n)
		}
	}

	c := own.clone()
	c.factSums[1] = true
	if own.factSums[1] {
		t.Error("a copy writes to the same set")
	}
}

package ipam

import (
	"bytes"
	"crypto/sha256"
	"slices"
	"testing"

	"weft/dev/testenv"
)

// compactedFacts returns the facts that remain once every oplog is compacted, including the copies that prove the
// base.
func (w *cluster) compactedFacts() []Fact {
	l := w.ledger(host(1))
	return slices.DeleteFunc(slices.Clone(w.facts), func(f Fact) bool { return l.Obsolete(f) && !l.MustRetain(f) })
}

// A base replaces the facts before it: a host that knows only the base computes the same ring and continues from
// there.
func TestBase(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	w.dead[host(4)] = true
	w.rmpeer(2, 4)
	w.converge()

	// This grant is not accepted yet.
	unaccepted := w.give(host(1), host(5), "10.0.0.32/27")
	w.dead[host(5)], w.baseAt = true, 1
	w.converge()
	w.baseAt = 0
	full := w.ledger(host(3))
	if full.Base() == nil {
		t.Fatal("no base is decided")
	}

	before := len(w.facts)
	short := w.compactedFacts()
	if len(short) > before/2 {
		t.Errorf("%d of %d facts remain after compaction", len(short), before)
	}
	w.facts = short
	l := w.ledger(host(3))
	w.want("the ring", show(l.Ring()), show(full.Ring()))
	if !slices.Equal(l.Voters(), full.Voters()) || !slices.Equal(l.Takeovers(), full.Takeovers()) || l.Instance() != full.Instance() {
		t.Errorf("voters %v, takeovers %v, instance %d; want %v, %v, %d", l.Voters(), l.Takeovers(), l.Instance(), full.Voters(), full.Takeovers(), full.Instance())
	}

	w.dead[host(5)] = false
	if got := w.ledger(host(5)).UnacceptedGrants(); !slices.Equal(got, []Grant{unaccepted}) {
		t.Errorf("the unaccepted grant is lost: %v", got)
	}
	w.converge()
	w.want("after the base", w.usable(w.hosts...), "A[10.0.0.0/27] B[10.0.0.64/26 10.0.0.128/26] C[10.0.0.192/26] D[] E[10.0.0.32/27] ")

	w.dead[host(4)] = false
	if _, lost := w.ledger(host(4)).Lost(); !lost {
		t.Error("the returning host does not know that it was taken over")
	}

	// Repeat with a voter set in which the bootstrap host is in the minority.
	w.converge()
	w.gone[host(1)] = true
	w.hosts = w.hosts[1:]
	w.converge()
	w.baseAt = 1
	w.converge()
	w.baseAt = 0
	ring := show(w.ledger(host(2)).Ring())
	if b := w.ledger(host(2)).Base(); b == nil || b.Instance <= full.Base().Instance || slices.Contains(b.Voters, host(1)) {
		t.Fatalf("the second base is %v", b)
	}

	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool {
		l := w.ledger(host(2))
		return l.Obsolete(f) && !l.MustRetain(f)
	})
	w.want("the ring after the second base", show(w.ledger(host(2)).Ring()), ring)
}

// A base is ignored if no known voter set endorses it, or if it does not match its digest.
func TestForgedBasesAreIgnored(t *testing.T) {
	w := threeOwners(t, 4)
	ring := show(w.ledger(host(1)).Ring())

	for name, voters := range map[string][]HostID{"a stranger's": {host(4)}, "of one elector of three": {host(2)}, "of one of two": {host(2), host(4)}} {
		b := &Base{Instance: 50, Voters: voters, Blocks: []Block{{Prefix: w.whole, Owner: host(4), Version: 9}}}
		wire := b.encode(4)
		d := Digest(sha256.Sum256(wire))
		ballot := Ballot{Round: 1, By: voters[0]}
		facts := slices.Clone(w.facts)
		for _, by := range voters {
			v := Vote{Instance: 50, Promised: ballot, Accepted: ballot, Value: Proposal{Op: OpBase, Hosts: voters, Digest: d}}
			if by == ballot.By {
				v.Intent = v.Value
			}
			facts = append(append(facts, Fact{By: by, Kind: FactVote, Vote: v}), splitIntoChunks(by, d, wire)...)
		}
		if l := newLedger(host(3), host(1), w.whole, facts); l.Base() != nil || show(l.Ring()) != ring {
			t.Errorf("%s: the ring is\n%s", name, show(l.Ring()))
		}
	}

	w.baseAt = 1
	w.converge()
	if w.ledger(host(1)).Base() == nil {
		t.Fatal("the hosts did not decide a base")
	}

	// The host that stores a base cannot alter it.
	for i, f := range w.facts {
		if f.Kind == FactBase {
			c := bytes.Clone(f.Chunk.Bytes)
			c[len(c)-1]++
			w.facts[i].Chunk.Bytes = c
		}
	}
	l := w.ledger(host(1))
	if l.Base() != nil {
		t.Error("a modified base is accepted")
	}
	w.want("the ring without the base", show(l.Ring()), ring)
}

// The base of a large ring arrives in chunks, in any order and with duplicates.
func TestBaseInChunks(t *testing.T) {
	base := &Base{Instance: 3, Voters: []HostID{host(1)}}
	for i := range 1000 {
		base.Blocks = append(base.Blocks, Block{Prefix: pfx("10.0.0.0/30"), Owner: host(i + 1), Version: 2})
	}

	wire := base.encode(4)
	d := Digest(sha256.Sum256(wire))
	fs := splitIntoChunks(host(1), d, wire)
	for _, f := range fs {
		p, err := f.AppendBinary(nil)
		if err != nil || len(p) > 800 {
			t.Fatalf("a chunk encodes to %d bytes, %v; want at most 800", len(p), err)
		}
	}

	slices.Reverse(fs)
	k := baseCopyKey{host(1), d}
	wrong := fs[1].Chunk
	wrong.Bytes = []byte("made up")
	copies := baseCopies{{host(9), d}: {fs[0].Chunk, wrong}}
	value := Proposal{Op: OpBase, Hosts: base.Voters, Digest: d}
	for _, f := range fs[1:] {
		copies[k] = append(copies[k], f.Chunk, f.Chunk)
	}
	if copies.assembleBase(base.Instance, value) != nil {
		t.Error("a base with a missing chunk was found")
	}

	copies[k] = append(copies[k], fs[0].Chunk)
	if got := copies.assembleBase(base.Instance, value); got == nil || !slices.Equal(got.Blocks, base.Blocks) {
		t.Error("the reassembled base differs")
	}
}

func FuzzBase(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	b := &Base{Instance: 3, Voters: []HostID{host(1), host(2)}, Takeovers: []Takeover{{From: host(3), To: host(1), ID: 5}}, Blocks: []Block{{Prefix: pfx("10.0.0.0/24"), Owner: host(1), Version: 7}}}
	fuzzer.Add(b.encode(4))
	b.Blocks[0].Prefix = pfx("fd00::/64")
	fuzzer.Add(b.encode(6))
	b.isCheckpoint = true
	fuzzer.Add(b.encode(6))

	fuzzer.Fuzz(func(t *testing.T, in []byte) {
		b, err := parseBase(in)
		if err != nil {
			return
		}

		familyAt := 5 + 1 + 10*len(b.Voters) + 4 + 24*len(b.Takeovers)
		if b.isCheckpoint {
			familyAt += 4 // the horizon
		}
		if out := b.encode(in[familyAt]); !bytes.Equal(out, in) {
			t.Errorf("%x came back as %x", in, out)
		}
	})
}

// compactedBy returns the facts that remain if only these hosts compact their oplogs.
func (w *cluster) compactedBy(hosts ...HostID) {
	full := slices.Clone(w.facts)
	for _, h := range hosts {
		l := newLedger(h, host(1), w.whole, full)
		w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool { return f.By == h && l.Obsolete(f) && !l.MustRetain(f) })
	}
}

// A grant that the base covers is not accepted again merely because the donor's oplog still contains it.
func TestCompactedGrantIsNotAcceptedAgain(t *testing.T) {
	w := threeOwners(t, 4)
	for range 4 {
		w.give(host(1), host(2), "10.0.0.0/26")
		w.converge()
		w.give(host(2), host(1), "10.0.0.0/26")
		w.converge()
	}
	w.baseAt = 1
	w.converge()
	w.baseAt = 0
	ring := show(w.ledger(host(2)).Ring())

	w.compactedBy(host(2))
	n := len(w.facts)
	if gs := w.ledger(host(2)).UnacceptedGrants(); len(gs) > 0 {
		t.Errorf("grants await acceptance: %v", gs)
	}

	w.converge()
	if len(w.facts) != n {
		t.Errorf("%d more facts were written", len(w.facts)-n)
	}
	w.want("the ring", show(w.ledger(host(3)).Ring()), ring)
}

// A base decided by voters that a forced takeover split off does not revert the majority's decisions.
func TestBaseFromSplitVotersRevertsNothing(t *testing.T) {
	w := threeOwners(t, 4)
	heard := len(w.facts)
	w.dead[host(1)] = true
	w.rmpeer(2, 1)
	// The voters decide that B gets A's space.
	w.converge()

	w.whileIsolated(host(1), heard, func() {
		for _, h := range []HostID{host(2), host(3)} {
			w.facts = append(w.facts, w.ledger(host(1)).Force(h))
			w.converge()
		}
		w.baseAt = 1
		w.converge()
		w.baseAt = 0
		if w.ledger(host(1)).Base() == nil {
			t.Fatal("the split voters decided no base")
		}
	})

	l := w.ledger(host(2))
	if _, lost := w.ledger(host(1)).Lost(); l.Base() != nil || !lost || !slices.ContainsFunc(l.Takeovers(), func(t Takeover) bool { return t.From == host(1) && !t.Forced }) {
		t.Errorf("base %v, takeovers %v, A knows: %v", l.Base(), l.Takeovers(), lost)
	}
}

// The other voters' votes prove a base even if the proposer's vote is missing.
func TestBaseWithoutProposerVote(t *testing.T) {
	w := threeOwners(t, 4)
	w.baseAt = 1
	w.converge()
	w.baseAt = 0

	l := w.ledger(host(3))
	s := l.instances[l.base.Instance]
	votes := func(f Fact) bool {
		return f.Kind == FactVote && f.Vote.Instance == l.base.Instance && f.Vote.Accepted == s.ballot
	}
	for _, h := range l.Voters() {
		if !slices.ContainsFunc(w.facts, func(f Fact) bool { return f.By == h && votes(f) }) {
			w.facts = append(w.facts, Fact{By: h, Kind: FactVote, Vote: Vote{Instance: l.base.Instance, Promised: s.ballot, Accepted: s.ballot, Value: s.value}})
		}
	}

	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool { return f.By == s.ballot.By && votes(f) })
	if w.ledger(host(3)).Base() == nil {
		t.Fatal("the base is not recognized without the proposer's vote")
	}

	w.facts = w.compactedFacts()
	if w.ledger(host(4)).Base() == nil {
		t.Error("no base after compaction")
	}
}

// A member that is not a voter floods its oplog with bases. That changes nothing, blocks no base and costs little
// time.
func TestRogueBaseFlood(t *testing.T) {
	testenv.Slow(t)
	w := threeOwners(t, 4)
	w.baseAt = 1
	w.converge()
	w.baseAt = 64
	l := w.ledger(host(1))
	ring := show(l.Ring())
	at := l.Base().Instance

	for i := range uint32(2000) {
		v := Proposal{Op: OpBase, Hosts: []HostID{host(4)}, Digest: Digest{byte(i), byte(i >> 8)}}
		b := Ballot{Round: i + 1, By: host(4)}
		w.facts = append(w.facts, Fact{By: host(4), Kind: FactVote, Vote: Vote{Instance: at + i%50, Promised: b, Intent: v, Accepted: b, Value: v}},
			Fact{By: host(4), Kind: FactBase, Chunk: Chunk{Of: l.baseValue().Digest, Index: uint16(i), Count: 2000, Bytes: []byte("made up")}})
	}
	slices.Reverse(w.facts)
	w.converge()
	l = w.ledger(host(1))
	if l.Base() == nil || l.Base().Instance != at {
		t.Errorf("the base is %v", l.Base())
	}
	w.want("the ring", show(l.Ring()), ring)
}

// One voter has accepted a base, another that may have accepted it dies, and the state moves on. The base was accurate
// once, so its ballot is completed; otherwise nothing could be decided again. A base that was never accurate is
// rejected, whatever a voter claims.
func TestAcceptedBaseIsCompleted(t *testing.T) {
	for _, madeUp := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.baseAt = 1
		say := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }

		// A prepares, B promises, and A accepts, which no other host learns.
		say(1)
		say(2)
		say(1)
		l := w.ledger(host(1))
		at := l.Instance()
		v := l.openElection.latestVote[host(1)]
		if v.Value.Op != OpBase {
			t.Fatal("no base was proposed")
		}

		// The forged base that A has accepted gives it the whole range.
		if madeUp {
			b := &Base{Instance: at, Voters: l.Voters(), Blocks: []Block{{Prefix: w.whole, Owner: host(1), Version: 9}}}
			wire := b.encode(4)
			d := Digest(sha256.Sum256(wire))
			w.facts = append(w.facts, splitIntoChunks(host(1), d, wire)...)
			for i, f := range w.facts {
				if f.Kind == FactVote && f.By == host(1) && f.Vote.Value.Op == OpBase {
					w.facts[i].Vote.Value.Digest = d
				}
			}
		}

		w.baseAt = 0
		w.dead[host(2)] = true
		g := w.give(host(1), host(4), "10.0.0.64/26")
		w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
		for range 3 * maxUnanswered {
			for _, i := range []int{1, 3, 4} {
				say(i)
			}
		}

		l = w.ledger(host(3))
		if madeUp {
			if l.Base() != nil {
				t.Error("a forged base was decided")
			}
			continue
		}
		if l.Base() == nil || l.Instance() <= at+1 || !slices.Contains(l.Voters(), host(4)) {
			t.Errorf("base %v, instance %d, voters %v", l.Base(), l.Instance(), l.Voters())
		}
		w.want("usable", w.usable(host(1), host(3), host(4)), "A[10.0.0.0/26] C[10.0.0.192/26] D[10.0.0.64/26] ")
	}
}

// The voters of a base can be derived from the decisions after an earlier base, even if that base's chunks are gone.
func TestBaseAfterDeletedBase(t *testing.T) {
	w := newCluster(t, 4, Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
	w.give(host(1), host(2), "10.0.0.128/25")
	w.converge()
	w.baseAt = 1
	w.converge()
	first := w.ledger(host(2)).Base()
	w.baseAt = 0

	w.give(host(1), host(3), "10.0.0.64/26")
	w.give(host(1), host(4), "10.0.0.32/27")
	w.converge()
	w.dead[host(1)], w.baseAt = true, 1
	w.converge()
	l := w.ledger(host(3))
	if first == nil {
		t.Fatal("there was no first base")
	}
	if l.Base() == nil {
		t.Fatal("there is no second base")
	}
	if l.Base().Instance == first.Instance {
		t.Fatalf("the base is still that of instance %d", first.Instance)
	}
	if l.endorsingInstance <= first.Instance {
		t.Fatalf("endorsing instance = %d, want one after %d", l.endorsingInstance, first.Instance)
	}

	ring := show(l.Ring())
	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool { return l.Obsolete(f) && !l.MustRetain(f) })
	if b := w.ledger(host(4)).Base(); b == nil || b.Instance != l.Base().Instance {
		t.Fatalf("the base is %v", b)
	}
	w.want("the ring", show(w.ledger(host(4)).Ring()), ring)
}

// No base is decided while a takeover waits for a confirmation, even if the dead host appears to own nothing.
func TestBaseWaitsForTakeovers(t *testing.T) {
	w := threeOwners(t, 5)
	w.dead[host(4)], w.dead[host(5)] = true, true
	w.rmpeer(1, 4)
	// The takeover is decided, but host 5 has not confirmed it.
	w.converge()

	w.baseAt = 1
	w.converge()
	if l := w.ledger(host(1)); len(l.Takeovers()) != 1 || l.Base() != nil {
		t.Fatalf("takeovers %v, base %v; want one takeover and no base", l.Takeovers(), l.Base())
	}

	w.dead[host(5)] = false
	w.converge()
	if w.ledger(host(1)).Base() == nil {
		t.Error("no base after all hosts have confirmed")
	}
}

// Compaction preserves who has confirmed which forced takeover, so no host confirms again.
func TestCompactionKeepsConfirmations(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()

	w.dead[host(4)] = true
	w.facts = append(w.facts, w.ledger(host(2)).Force(host(4)))
	w.converge()
	w.dead[host(5)] = true
	for range 10 {
		w.rmpeer(1, 5)
		for _, h := range w.hosts[:3] {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	delete(w.take, host(1))

	w.baseAt = 1
	w.converge()
	w.baseAt = 0
	if l := w.ledger(host(1)); l.Base() == nil || len(l.Takeovers()) != 2 {
		t.Fatalf("base %v, takeovers %v; want a base and two takeovers", l.Base(), l.Takeovers())
	}

	w.facts = w.compactedFacts()
	n := len(w.facts)
	w.converge()
	if len(w.facts) != n {
		t.Errorf("facts were written again: %+v", w.facts[n:])
	}
}

// Votes refer to a base whose preceding decisions and chunks are missing. The ledger continues from the facts that it
// has.
func TestUnprovableBaseIsIgnored(t *testing.T) {
	w := threeOwners(t, 4)
	w.baseAt = 1
	w.converge()
	l := w.ledger(host(4))
	if l.Base() == nil {
		t.Fatal("the hosts did not decide a base")
	}

	// The votes of the instance before the base go missing.
	last := l.Base().Instance - 1
	consensus := l.instances[last].voters
	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool {
		return f.Kind == FactBase || (f.Kind == FactVote && f.Vote.Instance == last)
	})
	if l := w.ledger(host(4)); l.Instance() != last || !slices.Equal(l.Voters(), consensus) || len(l.instances) != int(last) {
		t.Errorf("instance %d, voters %v; want %d, %v", l.Instance(), l.Voters(), last, consensus)
	}
}

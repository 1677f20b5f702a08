package ipam

import (
	"slices"
	"testing"
)

func (w *cluster) observerEnv(h HostID, leaving bool) Inputs {
	e := w.env(h)
	e.Observer, e.Leaving = true, leaving
	return e
}

// An observer takes over from the only voter by force, and so becomes the only voter. Another voter joins, and the
// observer departs.
func TestObserverLeavesAfterForce(t *testing.T) {
	w := newCluster(t, 3, Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
	a, b, c := host(1), host(2), host(3)
	// A has offered to vote; B and C are observers until A is lost.
	w.facts = append(w.facts, Fact{By: a, Kind: FactCandidacy, Serial: 1})
	w.dead[a] = true
	w.facts = append(w.facts, w.ledger(b).Force(a))

	say := func(h HostID, leaving bool) {
		l := w.ledger(h)
		for _, g := range l.UnacceptedGrants() {
			w.facts = append(w.facts, Fact{By: h, Kind: FactAccept, Grant: g})
		}
		e := w.env(h)
		if h == b {
			e = w.observerEnv(h, leaving)
		}
		w.facts = append(w.facts, l.Next(e)...)
	}

	for range 6 {
		say(b, false)
		say(c, false)
	}
	w.give(b, c, "10.0.0.128/25")
	for range 6 {
		say(b, false)
		say(c, false)
	}

	for range 40 {
		say(b, true)
		say(c, false)
	}
	stuck := slices.Contains(w.ledger(c).Voters(), b)

	// The observer departs.
	for _, g := range w.ledger(b).HandOver(c) {
		w.facts = append(w.facts, Fact{By: b, Kind: FactGrant, Grant: g})
	}
	w.gone[b] = true
	for range 40 {
		say(c, false)
	}

	at := w.ledger(c).Instance()
	w.hosts = append(w.hosts, host(4))
	w.give(c, host(4), "10.0.0.192/26")
	for range 40 {
		say(c, false)
		say(host(4), false)
	}
	l := w.ledger(c)
	if stuck || l.Instance() == at {
		t.Errorf("it remains a voter (%v), or no further decision is made: instance %d, voters %v", stuck, l.Instance(), l.Voters())
	}
}

// A voter votes as far ahead as allowed. The others outbid it, decide, and compact their oplogs.
func TestRogueVotesAheadBeforeCompaction(t *testing.T) {
	for _, round := range []uint32{2, maxJump} {
		w := threeOwners(t, 5)
		a, b, c, d, e := host(1), host(2), host(3), host(4), host(5)
		at := w.ledger(b).Instance()
		w.facts = append(w.facts, Fact{By: c, Kind: FactVote, Vote: Vote{Instance: at, Promised: Ballot{round, c}, Intent: Proposal{Op: OpTake, Hosts: []HostID{b, c}}}})
		w.give(a, d, "10.0.0.64/26")
		w.converge()
		w.give(d, e, "10.0.0.96/27")
		w.converge()

		w.dead[b] = false
		for _, h := range []HostID{a, b} {
			for _, g := range w.ledger(h).HandOver(d) {
				w.facts = append(w.facts, Fact{By: h, Kind: FactGrant, Grant: g})
			}
			w.converge()
			w.leaving[h] = true
			w.converge()
			w.gone[h] = true
			w.converge()
		}

		w.baseAt = 1
		w.converge()
		w.baseAt = 0
		l := w.ledger(c)
		if l.Base() == nil {
			t.Fatal("the hosts did not decide a base")
		}

		ring := show(l.Ring())
		w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool { return l.Obsolete(f) && !l.MustRetain(f) })
		for _, h := range []HostID{c, d, e, host(6)} {
			n := w.ledger(h)
			if show(n.Ring()) != ring || n.Base() == nil || n.Instance() != l.Instance() {
				t.Errorf("round %d: after compaction, %s sees instance %d of %d, voters %d of %d, base %v, ring\n%s", round, letter(h), n.Instance(), l.Instance(), len(n.Voters()), len(l.Voters()), n.Base() != nil, show(n.Ring()))
			}
		}
	}
}

// A voter omits its accepted value from a later promise, but its oplog still shows it.
func TestRogueOmitsAcceptedValue(t *testing.T) {
	w := threeOwners(t, 4)
	a, b, rogue := host(1), host(2), host(3)
	w.hosts = append(w.hosts, host(5))
	for _, h := range []int{4, 5} {
		w.facts = append(w.facts, Fact{By: host(h), Kind: FactCandidacy, Serial: 1})
	}
	w.give(a, host(4), "10.0.0.64/26")
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: w.ledger(host(4)).UnacceptedGrants()[0]})
	at := w.ledger(a).Instance()
	base := slices.Clone(w.facts)

	ba := Ballot{1, rogue}
	x := Proposal{Op: OpAdd, Hosts: []HostID{host(5)}}
	log := []Fact{{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: ba, Intent: x, Accepted: ba, Value: x}}}
	// B has not learned yet that E offers to vote.
	unheard := func(fs []Fact) []Fact {
		return slices.DeleteFunc(slices.Clone(fs), func(f Fact) bool { return f.By == host(5) })
	}
	env := func(h HostID, start bool) Inputs { e := w.env(h); e.Start = start; return e }
	va := newLedger(a, a, w.whole, slices.Concat(base, log)).Next(env(a, false))
	la := newLedger(a, a, w.whole, slices.Concat(base, log, va))

	// A is unreachable, also for R. B starts a ballot for another value, and R promises as if it had accepted nothing.
	e := env(b, true)
	e.Alive = func(o HostID) bool { return o != a }
	var vb []Fact
	say := func() {
		vb = append(vb, newLedger(b, a, w.whole, unheard(slices.Concat(base, log, vb))).Next(e)...)
		e.Start = false
	}
	say()
	b2 := vb[len(vb)-1].Vote.Promised
	log = append(log, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b2}})
	say()
	y := vb[len(vb)-1].Vote.Value
	if y.Op == 0 {
		return
	}

	log = append(log, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b2, Accepted: b2, Value: y}})
	lb := newLedger(b, a, w.whole, slices.Concat(base, log, vb))
	if y := lb.instances[at].value; y.Op != 0 && !y.equal(la.instances[at].value) {
		t.Errorf("A decided %v, but B decided %v in the same instance", la.instances[at].value, y)
	}
}

// A voter proposes two values in one ballot, consecutively in its oplog.
func TestRogueProposesTwoValuesInOneOplog(t *testing.T) {
	w := threeOwners(t, 4)
	a, b, rogue := host(1), host(2), host(3)
	w.hosts = append(w.hosts, host(5))
	for _, h := range []int{4, 5} {
		w.facts = append(w.facts, Fact{By: host(h), Kind: FactCandidacy, Serial: 1})
	}
	at := w.ledger(a).Instance()
	ba := Ballot{1, rogue}
	x, y := Proposal{Op: OpAdd, Hosts: []HostID{host(4)}}, Proposal{Op: OpAdd, Hosts: []HostID{host(5)}}
	vote := func(p Ballot, v Proposal) Fact {
		f := Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: p, Intent: v, Accepted: ba, Value: v}}
		if err := f.check(); err != nil {
			t.Fatal(err)
		}
		return f
	}

	base := slices.Clone(w.facts)
	env := func(h HostID) Inputs { e := w.env(h); e.Start = false; return e }
	log := []Fact{vote(ba, x)}
	va := newLedger(a, a, w.whole, slices.Concat(base, log)).Next(env(a))
	log = append(log, vote(Ballot{2, rogue}, y))
	vb := newLedger(b, a, w.whole, slices.Concat(base, log)).Next(env(b))
	la := newLedger(a, a, w.whole, slices.Concat(base, log, va))
	lb := newLedger(b, a, w.whole, slices.Concat(base, log, vb))
	if la.instances[at].value.Op != 0 && lb.instances[at].value.Op != 0 && !la.instances[at].value.equal(lb.instances[at].value) {
		t.Errorf("two decisions of one instance")
	}
}

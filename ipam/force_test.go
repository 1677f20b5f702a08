package ipam

import (
	"slices"
	"testing"
)

// whileIsolated runs f while one host misses the others' facts and considers them dead.
func (w *cluster) whileIsolated(alone HostID, heard int, f func()) {
	missed := slices.Clone(w.facts[heard:])
	dead := w.dead
	w.facts, w.dead = slices.Clone(w.facts[:heard]), map[HostID]bool{}
	for _, h := range w.hosts {
		w.dead[h] = h != alone
	}
	f()
	w.facts, w.dead = append(w.facts, missed...), dead
}

// A forced takeover stands, whatever a majority decides about other hosts meanwhile.
func TestForceSurvivesConcurrentDecision(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	// A to D become voters.
	w.converge()
	heard := len(w.facts)
	w.give(host(1), host(5), "10.0.0.32/27")
	// While C is partitioned, A, B and D make E a voter. Then D dies.
	w.dead[host(3)] = true
	w.converge()
	if n := len(w.ledger(host(1)).Voters()); n != 5 {
		t.Fatalf("got %d voters, want 5", n)
	}

	w.dead[host(4)] = true
	w.whileIsolated(host(3), heard, func() {
		w.facts = append(w.facts, w.ledger(host(3)).Force(host(4)))
		w.converge()
		w.want("by force", w.usable(host(3)), "C[10.0.0.64/26 10.0.0.192/26] ")
		// C's grants from that space remain valid too.
		w.give(host(3), host(2), "10.0.0.64/27")
	})

	w.dead[host(3)] = false
	w.converge()
	w.want("healed", w.usable(w.hosts...), "A[10.0.0.0/27] B[10.0.0.64/27 10.0.0.128/26] C[10.0.0.96/27 10.0.0.192/26] D[] E[10.0.0.32/27] ")
	for _, h := range w.hosts {
		if l := w.ledger(h); len(l.Takeovers()) != 1 || len(l.Conflicts()) > 0 || len(l.Overruled()) > 0 {
			t.Errorf("%s: takeovers %v, conflicts %v, overruled %v", letter(h), l.Takeovers(), l.Conflicts(), l.Overruled())
		}
	}

	// The dead host eventually stops counting towards the quorum.
	if es := w.ledger(host(1)).Voters(); len(es) != 4 || slices.Contains(es, host(4)) {
		t.Errorf("voters = %v, want four, without D", es)
	}

	// It returns and learns of the takeover.
	w.dead[host(4)] = false
	w.converge()
	w.want("when it returns", w.usable(host(4)), "D[] ")

	w.give(host(1), host(4), "10.0.0.0/28")
	w.converge()
	w.want("usable", w.usable(host(1), host(4)), "A[10.0.0.16/28] D[10.0.0.0/28] ")
	if es := w.ledger(host(1)).Voters(); len(es) != 5 {
		t.Errorf("voters = %v, want five", es)
	}
}

// Operators force takeovers on both sides of a partition. For different hosts both count. For the same host one
// counts, and the other is reported as overruled.
func TestForceOnBothSidesOfPartition(t *testing.T) {
	for _, same := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		heard := len(w.facts)
		w.dead[host(1)], w.dead[host(4)] = true, true
		second := host(1)
		if same {
			second = host(4)
		}

		w.facts = append(w.facts, w.ledger(host(2)).Force(host(4)))
		w.dead[host(3)] = true
		w.converge()
		w.whileIsolated(host(3), heard, func() {
			w.facts = append(w.facts, w.ledger(host(3)).Force(second))
			w.converge()
		})

		w.dead[host(3)] = false
		w.converge()
		over := w.ledger(host(3)).Overruled()
		if same {
			w.want("usable", w.usable(host(2), host(3)), "B[10.0.0.64/26 10.0.0.128/26] C[10.0.0.192/26] ")
			if len(over) != 1 || over[0].From != host(4) {
				t.Errorf("overruled takeovers = %v, want only that of D", over)
			}
			continue
		}
		w.want("usable", w.usable(host(2), host(3)), "B[10.0.0.64/26 10.0.0.128/26] C[10.0.0.0/26 10.0.0.192/26] ")
		if len(over) > 0 || len(w.ledger(host(1)).Takeovers()) != 2 {
			t.Errorf("overruled %v of %v, want none of two takeovers", over, w.ledger(host(1)).Takeovers())
		}
	}
}

// A majority has decided to take over the same host. If that takeover is not complete, its new owner leaves what was
// taken by force. Otherwise the decision counts, and the forced takeover is reported as overruled.
func TestForceYieldsToCompletedDecision(t *testing.T) {
	for _, inForce := range []bool{false, true} {
		w := threeOwners(t, 5)
		w.give(host(1), host(4), "10.0.0.64/26")
		w.give(host(1), host(5), "10.0.0.32/27")
		w.converge()
		heard := len(w.facts)

		w.dead[host(4)], w.dead[host(3)] = true, true
		w.rmpeer(1, 4)
		// The takeover is decided, but host 3 has not confirmed it.
		w.converge()
		if inForce {
			w.facts = append(w.facts, w.ledger(host(1)).Force(host(3)))
			w.converge()
		}
		w.whileIsolated(host(3), heard, func() {
			w.facts = append(w.facts, w.ledger(host(3)).Force(host(4)))
			w.converge()
		})

		w.dead[host(3)] = false
		w.converge()
		over := w.ledger(host(3)).Overruled()
		if !inForce {
			w.want("usable", w.usable(host(1), host(3), host(4)), "A[10.0.0.0/27] C[10.0.0.64/26 10.0.0.192/26] D[] ")
			if len(over) > 0 {
				t.Errorf("overruled takeovers = %v, want none", over)
			}
			continue
		}
		w.want("usable", w.usable(host(1), host(3), host(4)), "A[10.0.0.0/27 10.0.0.64/26 10.0.0.192/26] C[] D[] ")
		if len(over) != 1 || over[0].From != host(4) {
			t.Errorf("overruled takeovers = %v, want only that of D", over)
		}
	}
}

// Two forced takeovers can have the same ID, and confirming one does not confirm the other.
func TestTwoForcesInOneInstance(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()
	heard := len(w.facts)

	w.dead[host(4)], w.dead[host(3)] = true, true
	w.facts = append(w.facts, w.ledger(host(2)).Force(host(4)))
	w.converge()
	// E dies after it has learned of the first takeover.
	w.dead[host(5)] = true
	w.whileIsolated(host(3), heard, func() {
		w.facts = append(w.facts, w.ledger(host(3)).Force(host(5)))
		w.converge()
	})

	ts := w.ledger(host(1)).Takeovers()
	if len(ts) != 2 || ts[0].ID != ts[1].ID {
		t.Fatalf("takeovers = %v, want two with the same ID", ts)
	}
	l := w.ledger(host(1))
	env := w.env(host(1))
	if l.hasConfirmed(host(5), ts[1]) || !l.shouldDropVoter(env, host(5)) || slices.Contains(l.MissingConfirmations(ts[0], env), host(5)) {
		t.Errorf("confirms its own takeover: %v, idle: %v, unconfirmed hosts: %v", l.hasConfirmed(host(5), ts[1]), l.shouldDropVoter(env, host(5)), l.MissingConfirmations(ts[0], env))
	}

	w.dead[host(3)] = false
	w.converge()
	w.want("healed", w.usable(w.hosts...), "A[10.0.0.0/27] B[10.0.0.64/26 10.0.0.128/26] C[10.0.0.32/27 10.0.0.192/26] D[] E[] ")
	if l := w.ledger(host(1)); len(l.Voters()) != 3 || l.CanTakeOver(host(5)) {
		t.Errorf("voters %v, E can be taken over: %v", l.Voters(), l.CanTakeOver(host(5)))
	}
}

// A host that forces a takeover and then falls silent blocks neither other takeovers nor a base.
func TestIncompleteForceBlocksNothing(t *testing.T) {
	w := threeOwners(t, 4)
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactForce, Vote: Vote{Instance: 1, Value: Proposal{Op: OpTake, Hosts: []HostID{host(99), host(4)}}}})
	w.gone[host(4)], w.dead[host(3)] = true, true

	for len(w.ledger(host(1)).Takeovers()) < 2 {
		w.rmpeer(1, 3)
		for _, h := range w.hosts[:2] {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	w.converge()
	l := w.ledger(host(1))
	if ts := l.Takeovers(); len(ts) != 2 || !l.Pending(ts[0]) || l.Pending(ts[1]) {
		t.Fatalf("takeovers = %v, want two, of which only the first is pending", ts)
	}
	w.want("usable", w.usable(host(1), host(2)), "A[10.0.0.0/25 10.0.0.192/26] B[10.0.0.128/26] ")

	w.baseAt = 1
	w.converge()
	if w.ledger(host(1)).Base() == nil {
		t.Error("no base is decided")
	}
}

// A base does not discard a forced takeover that is known, but not known to be complete.
func TestBaseKeepsIncompleteForce(t *testing.T) {
	w := threeOwners(t, 4)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	w.dead[host(3)] = true
	w.facts = append(w.facts, w.ledger(host(4)).Force(host(3)))
	// The other hosts do not receive these facts.
	said := w.ledger(host(4)).Next(w.env(host(4)))
	if len(said) != 2 || said[1].Kind != FactTakeoverCompleted {
		t.Fatalf("the new owner writes %v", said)
	}

	w.dead[host(4)], w.baseAt = true, 1
	w.converge()
	b := w.ledger(host(1)).Base()
	if b == nil || len(b.Takeovers) > 0 || !slices.Contains(b.Blocks, Block{Prefix: pfx("10.0.0.192/26"), Owner: host(3), Version: 3}) {
		t.Fatalf("the base is %+v", b)
	}

	full := append(slices.Clone(w.facts), said...)
	w.facts = append(w.compactedFacts(), said...)
	for _, h := range w.hosts {
		w.want("the ring", show(w.ledger(h).Ring()), show(newLedger(h, host(1), w.whole, full).Ring()))
	}

	w.dead[host(4)] = false
	w.converge()
	w.want("usable", w.usable(w.hosts...), "A[10.0.0.0/26] B[10.0.0.128/26] C[] D[10.0.0.64/26 10.0.0.192/26] ")
	if b := w.ledger(host(1)).Base(); len(b.Takeovers) != 1 {
		t.Errorf("the base has the takeovers %v", b.Takeovers)
	}
}

// A host completes its forced takeover before it confirms others, because no host waits for it after that
// confirmation.
func TestForceCompletesBeforeConfirmations(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()
	heard := len(w.facts)

	w.dead[host(4)], w.dead[host(2)] = true, true
	w.rmpeer(1, 4)
	// A, C and E decide the takeover, but B has not confirmed it.
	w.converge()
	if n := len(w.ledger(host(1)).Takeovers()); n != 1 {
		t.Fatalf("got %d takeovers, want 1", n)
	}

	w.whileIsolated(host(2), heard, func() {
		w.facts = append(w.facts, w.ledger(host(2)).Force(host(5)))
	})
	w.dead[host(2)], w.dead[host(5)] = false, true
	said := w.ledger(host(2)).Next(w.env(host(2)))
	if !slices.ContainsFunc(said, func(f Fact) bool { return f.Kind == FactTakeoverCompleted }) || slices.ContainsFunc(said, func(f Fact) bool { return f.Kind == FactTakeoverConfirmed }) {
		t.Errorf("the facts written are %v", said)
	}

	w.converge()
	w.want("usable", w.usable(w.hosts...), "A[10.0.0.0/27 10.0.0.64/26] B[10.0.0.32/27 10.0.0.128/26] C[10.0.0.192/26] D[] E[] ")
}

// An incomplete forced takeover does not keep orphaned ranges from their new owner.
func TestOrphansDespiteIncompleteForce(t *testing.T) {
	w, late := grantFromDeadHost(t, 1, true, true)
	w.dead[host(99)] = true
	w.facts = append(w.facts, Fact{By: host(6), Kind: FactForce, Vote: Vote{Instance: w.ledger(host(1)).Instance(), Value: Proposal{Op: OpTake, Hosts: []HostID{host(99), host(6)}}}})
	w.facts = append(w.facts, late...)
	w.converge()
	w.want("usable", w.usable(host(1), host(2)), "A[10.0.0.0/27 10.0.0.64/27] B[10.0.0.32/27 10.0.0.96/27 10.0.0.128/26] ")
}

// A live host is taken over by force, by a host that missed a recent grant to it. Once all hosts have confirmed, the
// new owner gets that space too, except for what was granted onward and accepted in time.
func TestForceOfLiveHost(t *testing.T) {
	for name, tc := range map[string]struct {
		accepted bool
		on       []string // its onward grants to D, which accepted the first
		want     string
	}{
		"not accepted":                         {false, nil, "A[10.0.0.0/26] B[10.0.0.64/26 10.0.0.128/25] C[] D[] "},
		"accepted":                             {true, nil, "A[10.0.0.0/26] B[10.0.0.64/26 10.0.0.128/25] C[] D[] "},
		"a part is given on":                   {true, []string{"10.0.0.64/27"}, "A[10.0.0.0/26] B[10.0.0.96/27 10.0.0.128/25] C[] D[10.0.0.64/27] "},
		"all is given, a part of it not taken": {true, []string{"10.0.0.64/27", "10.0.0.96/27"}, "A[10.0.0.0/26] B[10.0.0.96/27 10.0.0.128/25] C[] D[10.0.0.64/27] "},
	} {
		w := threeOwners(t, 4)
		heard := len(w.facts)
		w.give(host(1), host(3), "10.0.0.64/26")
		if tc.accepted {
			w.converge()
		}
		for i, p := range tc.on {
			w.give(host(3), host(4), p)
			if i == 0 {
				w.converge()
			}
		}

		w.whileIsolated(host(2), heard, func() {
			w.facts = append(w.facts, w.ledger(host(2)).Force(host(3)))
			w.converge()
			w.want("by force", w.usable(host(2)), "B[10.0.0.128/25] ")
		})

		w.dead[host(4)] = true
		w.converge()
		w.want(name+", while one is to be heard", w.usable(host(1), host(2), host(3)), "A[10.0.0.0/26] B[10.0.0.128/25] C[] ")

		w.dead[host(4)] = false
		w.baseAt = 1
		w.converge()
		w.want(name+", healed", w.usable(w.hosts...), tc.want)
		if w.ledger(host(1)).Base() == nil {
			t.Errorf("%s: no base is decided", name)
		}

		// C can be granted space like any host.
		w.give(host(2), host(3), "10.0.0.112/28")
		w.converge()
		w.want(name+", given back", w.usable(host(3)), "C[10.0.0.112/28] ")
	}
}

// Ranges orphaned by a forced takeover wait for every host to confirm that takeover, even one that has confirmed a
// later one.
func TestOrphansOfForceWaitForConfirmations(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()
	heard := len(w.facts)
	w.give(host(1), host(3), "10.0.0.64/26")
	w.converge()
	g := w.give(host(3), host(4), "10.0.0.64/27")
	w.whileIsolated(host(2), heard, func() {
		w.facts = append(w.facts, w.ledger(host(2)).Force(host(3)))
		w.converge()
	})

	// The hosts that know of the takeover cannot reach D.
	w.dead[host(4)] = true
	w.converge()
	w.dead[host(5)] = true
	for len(w.ledger(host(1)).Takeovers()) < 2 {
		w.rmpeer(1, 5)
		for _, h := range w.hosts[:3] {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	delete(w.take, host(1))
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactTakeoverConfirmed, Serial: w.ledger(host(1)).Takeovers()[1].ID})
	w.converge()
	w.want("before", w.usable(host(1), host(2), host(3)), "A[10.0.0.0/26] B[10.0.0.128/25] C[] ")

	w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
	w.dead[host(4)] = false
	w.converge()
	w.want("after", w.usable(w.hosts[:4]...), "A[10.0.0.0/26 10.0.0.96/27] B[10.0.0.128/25] C[] D[10.0.0.64/27] ")
}

// A second forced takeover does not wait either, so it may not take the ranges that the first orphaned until all hosts
// have confirmed.
func TestSecondForceSkipsOrphans(t *testing.T) {
	w := threeOwners(t, 4)
	heard := len(w.facts)
	w.give(host(1), host(3), "10.0.0.64/26")
	w.converge()
	w.whileIsolated(host(2), heard, func() {
		w.facts = append(w.facts, w.ledger(host(2)).Force(host(3)))
		w.converge()
	})

	w.dead[host(4)] = true
	// C learns of the takeover, but D does not.
	w.converge()
	w.give(host(1), host(3), "10.0.0.32/27")
	w.converge()
	w.want("while it is alive", w.usable(host(3)), "C[10.0.0.32/27] ")

	w.dead[host(3)] = true
	heard = len(w.facts)
	w.dead[host(1)], w.dead[host(4)] = true, false
	// All hosts that the first new owner knows of confirm.
	w.converge()
	w.dead[host(1)] = false
	w.whileIsolated(host(1), heard, func() {
		w.facts = append(w.facts, w.ledger(host(1)).Force(host(3)))
		w.converge()
		w.want("by force", w.usable(host(1)), "A[10.0.0.0/26] ")
	})

	w.converge()
	w.want("healed", w.usable(w.hosts...), "A[10.0.0.0/26] B[10.0.0.64/26 10.0.0.128/25] C[] D[] ")
}

// A has taken over from all other voters by force, without knowing of their last decision, and has decided and forced
// more since. Then their votes arrive and reopen what A considered decided. A keeps what it has taken, and can
// continue.
func TestForceBehindTheOpenInstance(t *testing.T) {
	w := threeOwners(t, 5)
	heard := len(w.facts)
	w.dead[host(1)], w.dead[host(4)] = true, true
	w.give(host(2), host(5), "10.0.0.160/27")
	// B and C make E a voter.
	w.converge()
	late := slices.Clone(w.facts[heard:])
	w.facts = slices.Clone(w.facts[:heard])
	w.dead = map[HostID]bool{host(2): true, host(3): true, host(5): true}

	force := func(h int) {
		w.facts = append(w.facts, w.ledger(host(1)).Force(host(h)))
		w.converge()
	}
	force(2)
	force(3)
	force(5)
	w.give(host(1), host(4), "10.0.0.64/26")
	// A makes D a voter.
	w.converge()
	w.dead[host(4)] = true
	force(4)
	w.want("before", w.usable(host(1)), "A[10.0.0.0/24] ")

	at := w.ledger(host(1)).Instance()
	w.facts = append(w.facts, late...)
	l := w.ledger(host(1))
	if l.Instance() >= at-1 || len(l.Takeovers()) != 4 {
		t.Errorf("instance %d of %d, takeovers %v", l.Instance(), at, l.Takeovers())
	}
	w.want("after", w.usable(host(1)), "A[10.0.0.0/24] ")

	// C's disk was recovered.
	w.dead[host(3)] = false
	w.give(host(1), host(3), "10.0.0.192/26")
	w.converge()
	w.want("the returning host", w.usable(host(1), host(3)), "A[10.0.0.0/25 10.0.0.128/26] C[10.0.0.192/26] ")

	// B votes with A again and is dead, so it can be taken over again.
	if !l.CanTakeOver(host(2)) || l.CanTakeOver(host(5)) {
		t.Errorf("CanTakeOver(B) = %v, CanTakeOver(E) = %v; want true and false", l.CanTakeOver(host(2)), l.CanTakeOver(host(5)))
	}
	force(2)
	if es := w.ledger(host(1)).Voters(); len(es) != 2 || es[1] != host(3) {
		t.Errorf("voters = %v, want two, the second being C", es)
	}
	w.want("in the end", w.usable(w.hosts...), "A[10.0.0.0/25 10.0.0.128/26] B[] C[10.0.0.192/26] D[] E[] ")
}

// A forced takeover far behind the open instance is forged or too late, and is reported to its author.
func TestForceFarBehindTheOpenInstance(t *testing.T) {
	for _, far := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.dead[host(3)] = true
		at := w.ledger(host(1)).Instance() + maxForceLead
		if far {
			at++
		}

		w.facts = append(w.facts, Fact{By: host(1), Kind: FactForce, Vote: Vote{Instance: at, Value: Proposal{Op: OpTake, Hosts: []HostID{host(3), host(1)}}}})
		w.converge()
		l := w.ledger(host(1))
		if counts := len(l.Takeovers()) > 0; counts == far || far != (len(l.Overruled()) == 1) {
			t.Errorf("far %v: takeovers %v, overruled %v", far, l.Takeovers(), l.Overruled())
		}

		// Grants that follow such a takeover count, but those that would need another one do not.
		g := Grant{Prefix: pfx("10.0.0.192/26"), From: host(1), To: host(4), Version: 2*at*takeoverStep + 1}
		if w.ledger(host(4)).MayAccept(g) == far {
			t.Errorf("far %v: version %d may be accepted: %v", far, g.Version, far)
		}
		g.Version = 2*(at+2)*takeoverStep + 1
		if w.ledger(host(4)).MayAccept(g) {
			t.Errorf("far %v: version %d may be accepted", far, g.Version)
		}

		// Grants between other hosts do not outrank it, so the next decision can take them over.
		w.dead[host(4)] = false
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		w.dead[host(4)] = true
		for !slices.ContainsFunc(w.ledger(host(2)).Takeovers(), func(t Takeover) bool { return t.From == host(4) }) {
			w.rmpeer(2, 4)
			for _, h := range w.hosts[:2] {
				w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
			}
		}
		w.converge()
		if !slices.ContainsFunc(w.ledger(host(2)).Usable(), pfx("10.0.0.64/26").Overlaps) {
			t.Errorf("far %v: usable space is %v, want B to have a part of 10.0.0.64/26",
				far, w.usable(host(1), host(2)))
		}
	}
}

// A host that forces a takeover is itself taken over by force in the same instance. What it has accepted counts as its
// space, and the rest is orphaned.
func TestForceOfForcingHost(t *testing.T) {
	for _, tc := range []struct {
		dead int
		took bool
		want string
	}{
		{4, true, "A[10.0.0.0/26] B[10.0.0.64/26] C[10.0.0.128/25] D[] "},
		{4, false, "A[10.0.0.0/26] B[10.0.0.64/26] C[10.0.0.128/25] D[] "}, // B's takeover is the last
		{1, true, "A[] B[10.0.0.0/26] C[10.0.0.128/25] D[10.0.0.64/26] "},
		{1, false, "A[] B[] C[10.0.0.0/26 10.0.0.128/25] D[10.0.0.64/26] "},
	} {
		w := threeOwners(t, 4)
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		heard := len(w.facts)

		w.dead[host(tc.dead)] = true
		w.whileIsolated(host(2), heard, func() {
			w.facts = append(w.facts, w.ledger(host(2)).Force(host(tc.dead)))
			if tc.took {
				w.converge()
			}
		})
		forced := slices.Clone(w.facts[heard:])
		w.facts = w.facts[:heard]
		w.whileIsolated(host(3), heard, func() {
			w.facts = append(w.facts, w.ledger(host(3)).Force(host(2)))
			w.converge()
		})

		w.facts = append(w.facts, forced...)
		w.baseAt = 1
		w.converge()
		w.want("usable", w.usable(w.hosts...), tc.want)
		if w.ledger(host(3)).Base() == nil {
			t.Errorf("%d is dead, took %v: no base is decided", tc.dead, tc.took)
		}
	}
}

// The last new owner may itself have been taken over by force, or may have been granted all of the remaining space.
// Neither may accept it then.
func TestOrphansGoToIntendedOwner(t *testing.T) {
	for taker, want := range map[int]string{
		3: "A[10.0.0.0/27] B[10.0.0.128/25] C[10.0.0.32/27 10.0.0.64/26] D[] E[] ",
		4: "A[10.0.0.0/27] B[10.0.0.128/25] C[] D[10.0.0.32/27 10.0.0.64/26] E[] ",
	} {
		w := threeOwners(t, 5)
		w.give(host(1), host(5), "10.0.0.32/27")
		w.converge()
		heard := len(w.facts)
		w.give(host(1), host(3), "10.0.0.64/26")
		if taker == 4 {
			w.converge()
			w.give(host(3), host(4), "10.0.0.64/26")
		}

		w.whileIsolated(host(2), heard, func() {
			w.facts = append(w.facts, w.ledger(host(2)).Force(host(3)))
			w.converge()
		})

		// The orphaned ranges wait while E is dead.
		w.dead[host(5)] = true
		for len(w.ledger(host(1)).Takeovers()) < 2 {
			w.take[host(1)] = Proposal{Op: OpTake, Hosts: []HostID{host(5), host(taker)}}
			for _, h := range w.hosts[:4] {
				w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
			}
		}
		w.converge()
		w.want("usable", w.usable(w.hosts...), want)
	}
}

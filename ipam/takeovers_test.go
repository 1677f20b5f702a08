package ipam

import (
	"net/netip"
	"slices"
	"testing"
)

// threeOwners returns a mesh whose bootstrap host has granted space to two others.
func threeOwners(t *testing.T, n int) *cluster {
	w := newCluster(t, n, Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
	w.give(host(1), host(2), "10.0.0.128/25")
	w.converge()
	w.give(host(2), host(3), "10.0.0.192/26")
	w.converge()
	if l := w.ledger(host(1)); len(l.Voters()) != 3 {
		t.Fatalf("voters = %v, want three", l.Voters())
	}
	return w
}

func (w *cluster) rmpeer(by, dead int) {
	w.take[host(by)] = Proposal{Op: OpTake, Hosts: []HostID{host(dead), host(by)}}
}

func TestTakeover(t *testing.T) {
	w := threeOwners(t, 3)
	w.rmpeer(1, 3)
	w.converge()
	if len(w.ledger(host(1)).Takeovers()) != 0 {
		t.Fatal("a live host was taken over")
	}

	w.dead[host(3)] = true
	// The other operator requests the same takeover.
	w.rmpeer(2, 3)
	w.converge()
	l := w.ledger(host(1))
	if len(l.Takeovers()) != 1 || len(l.Voters()) != 2 {
		t.Fatalf("takeovers %v, voters %v; want one takeover and two voters", l.Takeovers(), l.Voters())
	}
	w.want("the dead host's part", letter(l.Ring().Owner(netip.MustParseAddr("10.0.0.200"))), letter(l.Takeovers()[0].To))

	// It returns, learns what it has lost, and receives a valid new grant.
	w.dead[host(3)] = false
	w.want("usable when it returns", w.usable(host(3)), "C[] ")
	if _, lost := w.ledger(host(3)).Lost(); !lost {
		t.Error("the returning host does not know that it was taken over")
	}
	w.converge()
	w.give(host(1), host(3), "10.0.0.64/26")
	w.converge()
	w.want("usable", w.usable(host(3)), "C[10.0.0.64/26] ")
	if e := w.ledger(host(2)).Voters(); len(e) != 3 {
		t.Errorf("the returning host is not a voter again: %v", e)
	}
}

func TestTakeoverNeedsAMajority(t *testing.T) {
	w := threeOwners(t, 3)
	w.dead[host(3)], w.dead[host(2)] = true, true
	w.rmpeer(1, 3)
	for range 5 {
		w.facts = append(w.facts, w.ledger(host(1)).Next(w.env(host(1)))...)
	}
	if n := len(w.ledger(host(1)).Takeovers()); n > 0 {
		t.Fatal("one voter of three decided a takeover")
	}

	w.facts = append(w.facts, w.ledger(host(1)).Force(host(3)))
	w.take = map[HostID]Proposal{}
	w.converge()
	w.want("by force", w.usable(host(1)), "A[10.0.0.0/25 10.0.0.192/26] ")
}

// A withdrawn takeover stays withdrawn, even if a majority promises its ballot later.
func TestWithdrawnTakeoverIsNotDecided(t *testing.T) {
	for _, back := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.dead[host(2)], w.dead[host(3)] = true, true
		w.rmpeer(1, 3)
		// A prepares, and finds no majority.
		w.facts = append(w.facts, w.ledger(host(1)).Next(w.env(host(1)))...)
		delete(w.take, host(1))

		w.dead[host(2)], w.dead[host(3)] = false, !back
		w.converge()
		if ts := w.ledger(host(1)).Takeovers(); len(ts) > 0 {
			t.Fatalf("C back: %v; taken over: %v", back, ts)
		}

		// The old ballot blocks nothing.
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		w.rmpeer(2, 3)
		w.dead[host(3)] = true
		w.converge()
		w.want("usable", w.usable(host(1), host(2), host(4)), "A[10.0.0.0/26] B[10.0.0.128/25] D[10.0.0.64/26] ")
		if n := len(w.ledger(host(1)).Voters()); n != 3 {
			t.Errorf("C back %v: got %d voters, want 3", back, n)
		}
	}
}

// A proposer is partitioned during its ballot, and returns long after the host that it wanted to take over.
func TestStaleTakeoverOfReturnedHost(t *testing.T) {
	for _, proposed := range []bool{false, true} {
		w := threeOwners(t, 4)
		w.dead[host(3)] = true
		w.rmpeer(1, 3)
		say := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }
		// A prepares, and B promises.
		say(1)
		say(2)
		if proposed {
			// A accepts, which no other host learns.
			say(1)
			if v := w.ledger(host(1)).openElection.latestVote[host(1)]; v.Value.Op != OpTake {
				t.Fatalf("A has not proposed: %+v", v)
			}
		}

		w.dead[host(3)] = false
		// The hosts converge first with the operator still waiting, and then without.
		w.converge()
		delete(w.take, host(1))
		w.converge()
		if ts := w.ledger(host(1)).Takeovers(); len(ts) > 0 {
			t.Fatalf("proposed: %v; a live host was taken over: %v", proposed, ts)
		}
		w.want("usable", w.usable(w.hosts...), "A[10.0.0.0/25] B[10.0.0.128/26] C[10.0.0.192/26] D[] ")

		// One voter's acceptance is not binding once all voters have answered.
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		if n := len(w.ledger(host(2)).Voters()); n != 4 {
			t.Errorf("proposed: %v; nothing can be decided any more: %d voters", proposed, n)
		}
	}
}

// A takeover that unreachable voters may have decided is completed even if its host is back. Otherwise nothing could
// be decided until they return, which may be never.
func TestPossiblyDecidedTakeoverCompletes(t *testing.T) {
	w := threeOwners(t, 4)
	w.dead[host(3)] = true
	w.rmpeer(1, 3)
	for _, i := range []int{1, 2, 1} {
		w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...)
	}
	// B accepts, which decides the takeover, and is partitioned before any host learns of that.
	second := w.ledger(host(2)).Next(w.env(host(2)))

	delete(w.take, host(1))
	w.dead[host(3)], w.dead[host(2)] = false, true
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	want := func() {
		t.Helper()
		if l := w.ledger(host(1)); len(l.Takeovers()) != 1 || l.Takeovers()[0].From != host(3) {
			t.Fatalf("takeovers %v, voters %v; want only the takeover of C", l.Takeovers(), l.Voters())
		}
	}
	want()

	n := len(w.facts)
	for range 5 {
		w.converge()
	}
	if len(w.facts) != n {
		t.Error("the hosts keep writing ballots to their oplogs")
	}

	w.facts, w.dead[host(2)] = append(w.facts, second...), false
	w.converge()
	want()
	if l := w.ledger(host(1)); !slices.Contains(l.Voters(), host(4)) {
		t.Errorf("voters = %v, want D among them", l.Voters())
	}
}

// One voter has accepted the takeover of a host that is back. The takeover is not completed before all reachable
// voters have answered, one of which is slightly late. If that voter stays silent, it is completed eventually.
func TestAcceptedTakeoverWaitsForReachableVoters(t *testing.T) {
	for _, silent := range []bool{false, true} {
		w := threeOwners(t, 4)
		say := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }
		w.dead[host(3)] = true
		w.rmpeer(1, 3)
		// A prepares, B promises, and A accepts, which no other host learns.
		say(1)
		say(2)
		say(1)
		if v := w.ledger(host(1)).openElection.latestVote[host(1)]; v.Value.Op != OpTake {
			t.Fatal("the takeover was not proposed")
		}

		delete(w.take, host(1))
		w.dead[host(3)] = false
		g := w.give(host(1), host(4), "10.0.0.64/26")
		w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
		say(4)
		for range 4 {
			say(1)
			say(2)
		}
		if ts := w.ledger(host(1)).Takeovers(); len(ts) > 0 {
			t.Fatalf("decided before the third voter could respond: %v", ts)
		}

		for range 4 * maxUnanswered {
			say(1)
			say(2)
			if !silent {
				say(3)
			}
		}
		if n := len(w.ledger(host(1)).Takeovers()); silent != (n == 1) {
			t.Errorf("silent %v: got %d takeovers, want one only if the voter is silent", silent, n)
		}
		w.converge()
		if n := len(w.ledger(host(1)).Voters()); !silent && n != 4 {
			t.Errorf("got %d voters, want 4", n)
		}
	}
}

// The dead host has made a grant that the others do not know of: to a host that they wait for, or to one that has not
// accepted it.
func TestTakeoverWaitsForConfirmations(t *testing.T) {
	w := threeOwners(t, 4)
	// D is only unreachable, and is no voter.
	w.dead[host(4)] = true
	g := w.give(host(3), host(4), "10.0.0.224/27")
	// No host receives the grant.
	w.facts = w.facts[:len(w.facts)-1]
	w.dead[host(3)] = true
	w.rmpeer(1, 3)
	w.converge()
	w.want("before the fourth host has confirmed", w.usable(host(1)), "A[10.0.0.0/25] ")
	if u := w.ledger(host(1)).MissingConfirmations(w.ledger(host(1)).Takeovers()[0], w.env(host(1))); !slices.Equal(u, []HostID{host(4)}) {
		t.Errorf("MissingConfirmations = %v, want only D", u)
	}

	w.dead[host(3)] = false
	w.want("the dead host, if it came back now", w.usable(host(3)), "C[] ")
	if gs := append(w.ledger(host(3)).Donate(host(2), none, netip.Prefix{}), w.ledger(host(3)).HandOver(host(2))...); len(gs) > 0 {
		t.Errorf("it grants space that it has lost: %v", gs)
	}
	w.dead[host(3)] = true
	before := slices.Clone(w.facts)

	// It accepted the grant in time, and keeps it.
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
	w.dead[host(4)] = false
	w.converge()
	w.want("it has accepted the grant", w.usable(host(1), host(4)), "A[10.0.0.0/25 10.0.0.192/27] D[10.0.0.224/27] ")

	// It did not, and may no longer accept it.
	w.facts = append(before, Fact{By: host(3), Kind: FactGrant, Grant: g})
	if l := w.ledger(host(4)); l.MayAccept(g) || len(l.UnacceptedGrants()) > 0 {
		t.Error("the dead host's grant can be accepted after its takeover is known")
	}

	// Until the takeover is complete, all hosts see the same ring, including one that may not use its part.
	w.want("usable in between", w.usable(host(1), host(4)), "A[10.0.0.0/25] D[] ")
	for _, h := range w.hosts {
		w.want("the ring as "+letter(h)+" sees it", show(w.ledger(h).Ring()), show(w.ledger(host(2)).Ring()))
	}
	w.converge()
	w.want("it has not accepted the grant", w.usable(host(1), host(4)), "A[10.0.0.0/25 10.0.0.192/26] D[] ")

	// It is dead too and taken over, so no host waits for it.
	w.facts = before
	w.dead[host(4)] = true
	w.facts = append(w.facts, w.ledger(host(2)).Force(host(4)))
	w.converge()
	w.want("it is dead", w.usable(host(1)), "A[10.0.0.0/25 10.0.0.192/26] ")

	// Its later facts do not change the owner.
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
	w.dead[host(4)] = false
	w.converge()
	w.want("it came back", w.usable(host(1), host(2), host(4)), "A[10.0.0.0/25 10.0.0.192/26] B[10.0.0.128/26] D[] ")
}

// A host that returns during its takeover must confirm it before another host uses its space.
func TestHostReturnsDuringTakeover(t *testing.T) {
	w := threeOwners(t, 3)
	w.dead[host(3)] = true
	w.rmpeer(1, 3)
	for range 20 {
		for _, h := range w.hosts[:2] {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
		if len(w.ledger(host(1)).Takeovers()) > 0 {
			break
		}
	}

	// C returns, and has not learned of the takeover yet.
	w.dead[host(3)] = false
	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool {
		return f.Kind == FactTakeoverConfirmed || f.Kind == FactTakeoverCompleted || (f.Kind == FactAccept && f.Grant.Takeover())
	})
	for range 5 {
		for _, h := range w.hosts[:2] {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	w.want("before it knows", w.usable(host(1), host(2)), "A[10.0.0.0/25] B[10.0.0.128/26] ")

	// Only host 2 reaches it, so it may still grant space; host 1 still considers it dead.
	for range 5 {
		for _, h := range w.hosts[:2] {
			w.dead[host(3)] = h == host(1)
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	w.want("before all hosts that reach it have received its confirmation", w.usable(host(1), host(2)), "A[10.0.0.0/25] B[10.0.0.128/26] ")

	w.dead[host(3)] = false
	w.converge()
	w.want("when it knows", w.usable(host(1), host(3)), "A[10.0.0.0/25 10.0.0.192/26] C[] ")
}

// If a new owner dies before accepting anything, the space goes to the host that takes over from it.
func TestTakeoverOfNewOwner(t *testing.T) {
	w := threeOwners(t, 4)
	w.dead[host(4)], w.dead[host(3)] = true, true
	w.rmpeer(2, 3)
	// The takeover is decided but incomplete, because host 4 has not confirmed it.
	w.converge()

	w.dead[host(4)], w.dead[host(2)] = false, true
	w.facts = append(w.facts, w.ledger(host(1)).Force(host(2)))
	w.converge()
	w.want("the space of all dead hosts", w.usable(host(1)), "A[10.0.0.0/24] ")

	// No host waits for its pending takeover.
	w.baseAt = 1
	w.converge()
	if l := w.ledger(host(1)); l.Base() == nil || slices.ContainsFunc(l.Takeovers(), l.Pending) {
		t.Errorf("base %v, takeovers %v; want a base and no pending takeover", l.Base(), l.Takeovers())
	}
}

// If a majority promises a ballot late, the proposer does not propose a value that it no longer agrees to.
func TestOutdatedProposalIsDropped(t *testing.T) {
	w := threeOwners(t, 4)
	say := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }
	g := w.give(host(1), host(4), "10.0.0.64/26")
	w.facts = append(w.facts, Fact{By: host(4), Kind: FactAccept, Grant: g})
	// D offers to vote, A prepares, and B promises.
	say(4)
	say(1)
	say(2)

	w.gone[host(4)] = true
	say(1)
	if v := w.ledger(host(1)).openElection.latestVote[host(1)]; v.Intent.Op != OpAdd || v.Value.Op != 0 {
		t.Errorf("a departed host is proposed as a voter: %+v", v)
	}
}

// A grant that a host had not accepted before its takeover may belong to another host when it returns.
func TestUnacceptedGrantIsVoidAfterTakeover(t *testing.T) {
	w := threeOwners(t, 4)
	w.dead[host(4)] = true
	g := w.give(host(1), host(4), "10.0.0.64/26")
	w.rmpeer(2, 4)
	w.converge()

	w.dead[host(4)] = false
	if l := w.ledger(host(4)); len(l.Takeovers()) != 1 || l.MayAccept(g) || len(l.UnacceptedGrants()) > 0 {
		t.Errorf("takeovers %v; may accept it: %v; waits for %v", l.Takeovers(), l.MayAccept(g), l.UnacceptedGrants())
	}
	w.converge()
	w.want("usable", w.usable(w.hosts...), "A[10.0.0.0/26] B[10.0.0.64/26 10.0.0.128/26] C[10.0.0.192/26] D[] ")
}

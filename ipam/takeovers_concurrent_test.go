package ipam

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
)

// grantFromDeadHost returns a mesh in which D has granted space to E, both are dead, and A and B have each taken
// over from one. Only one of the new owners knows of the grant and, with taken, of its acceptance. late holds the
// facts that the others lack.
func grantFromDeadHost(t *testing.T, knows int, taken, giverFirst bool) (w *cluster, late []Fact) {
	w = threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()

	g := w.give(host(4), host(5), "10.0.0.96/27")
	late = []Fact{w.facts[len(w.facts)-1], {By: host(5), Kind: FactAccept, Grant: g}}
	w.facts = w.facts[:len(w.facts)-1]
	heard := late
	if !taken {
		heard = late[:1]
	}

	w.dead[host(4)], w.dead[host(5)] = true, true
	first, second := 4, 5
	if !giverFirst {
		first, second = 5, 4
	}
	say := func() bool {
		n := len(w.facts)
		for i, h := range w.hosts[:3] {
			l := w.ledger(h)
			if i+1 == knows {
				l = newLedger(h, host(1), w.whole, append(slices.Clone(w.facts), heard...))
			}
			w.facts = append(w.facts, l.Next(w.env(h))...)
		}
		return len(w.facts) > n
	}

	w.rmpeer(1, first)
	for len(w.ledger(host(1)).Takeovers()) == 0 && say() {
	}
	delete(w.take, host(1))
	w.rmpeer(2, second)
	for range 60 {
		if !say() {
			break
		}
	}
	if l := w.ledger(host(1)); len(l.Takeovers()) != 2 || l.Pending(l.takeovers.all[0]) || l.Pending(l.takeovers.all[1]) {
		t.Fatalf("takeovers = %v, want two complete ones", l.Takeovers())
	}
	return w, late
}

// One dead host has granted space to another, and their new owners know different parts of that history. The space
// ends up with exactly one owner, whichever knows more and whichever acts first.
func TestTakeoversWithDifferentViews(t *testing.T) {
	for i := range 16 {
		knows, taken, giverFirst, back := i&1+1, i&2 > 0, i&4 > 0, i&8 > 0
		name := fmt.Sprintf("knows=%d,accepted=%v,donorFirst=%v,back=%v", knows, taken, giverFirst, back)
		t.Run(name, func(t *testing.T) {
			w, late := grantFromDeadHost(t, knows, taken, giverFirst)
			w.dead[host(4)], w.dead[host(5)] = !back, !back
			w.facts = append(w.facts, late...)
			w.converge()

			users := ""
			for _, h := range w.hosts {
				if slices.ContainsFunc(w.ledger(h).Usable(), func(p netip.Prefix) bool { return p.Overlaps(pfx("10.0.0.96/27")) }) {
					users += letter(h)
				}
			}
			l := w.ledger(host(1))
			if users != "A" && users != "B" {
				t.Errorf("the grant is used by %q, want either A or B\n%s", users, show(l.Ring()))
			}
			if owner := letter(l.Ring().Owner(netip.MustParseAddr("10.0.0.96"))); users != owner {
				t.Errorf("the grant is used by %q, but owned by %s\n%s", users, owner, show(l.Ring()))
			}
			if got := l.Conflicts(); len(got) > 0 {
				t.Errorf("conflicts = %v, want none", got)
			}

			for _, dead := range []HostID{host(4), host(5)} {
				if !back && l.CanTakeOver(dead) {
					t.Errorf("%s has no space, but can be taken over", letter(dead))
				}
			}
		})
	}
}

// Orphaned ranges also wait for unreachable hosts, because one of them may own the space.
func TestOrphansWaitForConfirmations(t *testing.T) {
	w, late := grantFromDeadHost(t, 1, true, true)
	// The new owner has not known of this host so far.
	w.hosts = append(w.hosts, host(6))
	w.dead[host(6)] = true
	w.facts = append(w.facts, late...)
	w.converge()
	w.want("before", w.usable(host(1), host(2), host(6)), "A[10.0.0.0/27 10.0.0.64/27] B[10.0.0.32/27 10.0.0.128/26] F[] ")

	w.facts = append(w.facts, Fact{By: host(6), Kind: FactAccept, Grant: Grant{Prefix: pfx("10.0.0.112/28"), From: host(5), To: host(6), Version: 4}})
	w.dead[host(6)] = false
	w.converge()
	w.want("after", w.usable(host(1), host(2), host(6)), "A[10.0.0.0/27 10.0.0.64/27] B[10.0.0.32/27 10.0.0.96/28 10.0.0.128/26] F[10.0.0.112/28] ")
}

// If the host that would reclaim the orphaned ranges has left, the dead host is taken over again.
func TestRepeatedTakeoverReclaimsOrphans(t *testing.T) {
	w, late := grantFromDeadHost(t, 1, true, true)
	w.gone[host(2)] = true
	w.facts = append(w.facts, late...)
	w.converge()
	if l := w.ledger(host(1)); !l.CanTakeOver(host(5)) || l.CanTakeOver(host(4)) {
		t.Errorf("may be taken over: the one that owns the rest %v, the one that owns nothing %v", l.CanTakeOver(host(5)), l.CanTakeOver(host(4)))
	}

	w.take[host(1)] = Proposal{Op: OpTake, Hosts: []HostID{host(5), host(1)}}
	for len(w.ledger(host(1)).Takeovers()) < 3 {
		n := len(w.facts)
		for _, h := range []HostID{host(1), host(3)} {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
		if len(w.facts) == n {
			t.Fatal("the repeated takeover is not decided")
		}
	}
	w.converge()
	w.want("usable", w.usable(host(1), host(3)), "A[10.0.0.0/27 10.0.0.64/26] C[10.0.0.192/26] ")
}

// A forced takeover neither waits for its new owner's pending takeover nor cancels it.
func TestForceWhileATakeoverWaits(t *testing.T) {
	for _, dies := range []bool{false, true} {
		w := threeOwners(t, 5)
		w.give(host(1), host(4), "10.0.0.64/26")
		w.converge()
		w.dead[host(5)], w.dead[host(3)] = true, true
		w.rmpeer(1, 3)
		// The takeover is decided, but host 5 has not confirmed it.
		w.converge()

		w.dead[host(4)] = true
		w.facts = append(w.facts, w.ledger(host(1)).Force(host(4)))
		w.converge()
		w.want("by force", w.usable(host(1), host(2)), "A[10.0.0.0/25] B[10.0.0.128/26] ")
		if l := w.ledger(host(1)); !l.Pending(l.takeovers.all[0]) || l.Pending(l.takeovers.all[1]) {
			t.Errorf("pending: the first %v, the forced one %v", l.Pending(l.takeovers.all[0]), l.Pending(l.takeovers.all[1]))
		}

		w.dead[host(5)] = false
		if !dies {
			w.converge()
			w.want("after the fifth host has confirmed", w.usable(host(1), host(2)), "A[10.0.0.0/25 10.0.0.192/26] B[10.0.0.128/26] ")
			continue
		}

		// The host that takes over from it gets both its space and the space that it was due.
		w.dead[host(1)] = true
		w.facts = append(w.facts, w.ledger(host(2)).Force(host(1)))
		w.converge()
		w.want("the new owner", w.usable(host(2)), "B[10.0.0.0/24] ")
	}
}

// Takeovers complete in order, so that a grant between two dead hosts is not taken twice.
func TestTakeoversCompleteInOrder(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	// All five hosts become voters.
	w.converge()

	// Host 4 grants space to host 5, which only host 2 learns of, later. Both die.
	g := w.give(host(4), host(5), "10.0.0.96/27")
	late := []Fact{w.facts[len(w.facts)-1], {By: host(5), Kind: FactAccept, Grant: g}}
	w.facts = w.facts[:len(w.facts)-1]
	w.dead[host(4)] = true
	w.dead[host(5)] = true
	w.rmpeer(1, 4)
	w.converge()
	w.rmpeer(2, 5)

	// Host 1 takes its part without knowing of the grant. Host 2, which knows, must not have taken it before.
	second := func() *Ledger {
		return newLedger(host(2), host(1), w.whole, append(slices.Clone(w.facts), late...))
	}
	for range 60 {
		n := len(w.facts)
		for _, h := range w.hosts[:3] {
			l := w.ledger(h)
			if h == host(2) {
				l = second()
			}
			fs := l.Next(w.env(h))
			// Host 1 must complete its takeover first, and is slow.
			if h == host(1) {
				fs = slices.DeleteFunc(fs, func(f Fact) bool { return f.Kind == FactTakeoverCompleted || f.Kind == FactAccept })
			}
			if h == host(2) && slices.ContainsFunc(fs, func(f Fact) bool { return f.Kind == FactTakeoverCompleted }) {
				t.Fatal("the second takeover completed before the first")
			}
			w.facts = append(w.facts, fs...)
		}
		if len(w.facts) == n {
			break
		}
	}
	if n := len(second().Takeovers()); n != 2 {
		t.Fatalf("%d takeovers are decided", n)
	}

	w.converge()
	w.facts = append(w.facts, late...)
	w.converge()
	w.want("usable", w.usable(host(1), host(2)), "A[10.0.0.0/27 10.0.0.64/26] B[10.0.0.32/27 10.0.0.128/26] ")
}

// A host that takes over from two hosts accepts the space of one and then, knowing that, the space of the other.
func TestTwoTakeoversByOneHost(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	w.dead[host(4)], w.dead[host(5)] = true, true
	// E never accepts this grant.
	w.give(host(4), host(5), "10.0.0.96/27")
	for _, h := range []int{4, 5} {
		w.facts = append(w.facts, w.ledger(host(1)).Force(host(h)))
	}

	var taken []netip.Prefix
	for range 6 {
		for _, f := range w.ledger(host(1)).Next(w.env(host(1))) {
			w.facts = append(w.facts, f)
			if f.Kind == FactAccept {
				if slices.ContainsFunc(taken, f.Grant.Prefix.Overlaps) {
					t.Errorf("takes over %v again, from %s", f.Grant.Prefix, letter(f.Grant.From))
				}
				taken = append(taken, f.Grant.Prefix)
			}
		}
	}
	w.want("usable", w.usable(host(1)), "A[10.0.0.0/25] ")
}

// A host is taken over, returns, receives new space, and is taken over by force while the first takeover is pending.
// Each new owner gets the space that the host had at the time.
func TestTakenOverTwice(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	w.dead[host(4)], w.dead[host(5)] = true, true
	w.rmpeer(2, 4)
	// The takeover is decided, but host 5 has not confirmed it.
	w.converge()

	w.dead[host(4)] = false
	w.converge()
	w.give(host(1), host(4), "10.0.0.32/27")
	w.converge()
	w.want("it is back", w.usable(host(1), host(2), host(4)), "A[10.0.0.0/27] B[10.0.0.128/26] D[10.0.0.32/27] ")

	w.dead[host(4)] = true
	w.facts = append(w.facts, w.ledger(host(1)).Force(host(4)))
	w.converge()
	w.want("by force", w.usable(host(1), host(2), host(4)), "A[10.0.0.0/26] B[10.0.0.128/26] D[] ")

	w.dead[host(5)] = false
	w.converge()
	w.want("after the fifth host has confirmed", w.usable(host(1), host(2), host(4)), "A[10.0.0.0/26] B[10.0.0.64/26 10.0.0.128/26] D[] ")
}

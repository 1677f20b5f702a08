package ipam

import (
	"slices"
	"testing"
)

// Late votes revert a decision by voters that a forced takeover had split off. That is reported to the host that
// completed it and uses the space.
func TestRevertedDecisionIsReported(t *testing.T) {
	w := threeOwners(t, 6)
	heard := len(w.facts)
	w.dead[host(1)], w.dead[host(4)], w.dead[host(6)] = true, true, true
	w.give(host(2), host(5), "10.0.0.160/27")
	// B and C make E a voter.
	w.converge()
	late := slices.Clone(w.facts[heard:])
	w.facts = slices.Clone(w.facts[:heard])

	w.dead = map[HostID]bool{host(2): true, host(3): true, host(5): true}
	for _, h := range []int{2, 3, 5} {
		w.facts = append(w.facts, w.ledger(host(1)).Force(host(h)))
		w.converge()
	}
	w.give(host(1), host(4), "10.0.0.64/27")
	w.give(host(1), host(6), "10.0.0.96/27")
	// A makes D and F voters.
	w.converge()
	w.want("before", w.usable(host(1), host(4), host(6)), "A[10.0.0.0/26 10.0.0.128/25] D[10.0.0.64/27] F[10.0.0.96/27] ")

	w.dead[host(6)] = true
	w.take[host(4)] = Proposal{Op: OpTake, Hosts: []HostID{host(6), host(4)}}
	for range 30 {
		for _, h := range []HostID{host(1), host(4)} {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	w.take = map[HostID]Proposal{}
	w.want("taken", w.usable(host(1), host(4), host(6)), "A[10.0.0.0/26 10.0.0.128/25] D[10.0.0.64/26] F[] ")

	w.facts = append(w.facts, late...)
	w.want("after", w.usable(host(4), host(6)), "D[10.0.0.64/27] F[10.0.0.96/27] ")
	l := w.ledger(host(4))
	overruled := l.Overruled()
	if len(overruled) != 1 {
		t.Fatalf("the overruled takeovers of D = %+v, want one", overruled)
	}
	if want := host(6); overruled[0].From != want {
		t.Errorf("From = %v, want %v", overruled[0].From, want)
	}
	if want := host(4); overruled[0].To != want {
		t.Errorf("To = %v, want %v", overruled[0].To, want)
	}
	if overruled[0].Forced {
		t.Error("Forced = true, want false")
	}
	for _, h := range []HostID{host(1), host(6)} {
		if got := w.ledger(h).Overruled(); len(got) > 0 {
			t.Errorf("%v reports the overruled takeovers %v", h, got)
		}
	}
}

// Like the third case of TestForcePreservesAcceptedGrants, but the new owner is reset before all hosts have confirmed.
// The orphaned ranges and the host responsible for them are reported, and removing that host reclaims them.
func TestNewOwnerLeavesBeforeReclaimingOrphans(t *testing.T) {
	w := threeOwners(t, 4)
	w.dead[host(2)] = true
	w.give(host(2), host(1), "10.0.0.128/26")
	w.facts = append(w.facts, w.ledger(host(4)).Force(host(2)))
	for range 3 {
		w.facts = append(w.facts, w.ledger(host(4)).Next(w.env(host(4)))...)
	}

	// D owns nothing, and is reset.
	w.gone[host(4)] = true
	w.converge()
	if ps, taker := w.ledger(host(1)).OrphanedRanges(); len(ps) != 1 || ps[0] != pfx("10.0.0.128/26") || taker != host(4) {
		t.Errorf("orphaned ranges %v, for %v", ps, taker)
	}

	w.rmpeer(3, 4)
	// converge would mistake the earlier takeover for this one.
	for range 30 {
		for _, h := range []HostID{host(1), host(3)} {
			w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
		}
	}
	w.want("D is removed", w.usable(host(1), host(3)), "A[10.0.0.0/25] C[10.0.0.128/25] ")
	if ps, taker := w.ledger(host(1)).OrphanedRanges(); len(ps) > 0 || !taker.IsZero() {
		t.Errorf("orphaned ranges %v, for %v", ps, taker)
	}
}

package ipam

import (
	"fmt"
	"slices"
	"testing"
)

// withVoters returns a cluster of n hosts that own space and offer to vote, of which the first ones do.
func withVoters(t *testing.T, voters, n int) *cluster {
	w := newCluster(t, voters, Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
	for i := 2; i <= n; i++ {
		g := w.give(host(1), host(i), fmt.Sprintf("10.0.0.%d/28", 16*i))
		w.facts = append(w.facts, Fact{By: host(i), Kind: FactAccept, Grant: g}, Fact{By: host(i), Kind: FactCandidacy, Serial: 1})
	}
	w.converge()
	for i := voters + 1; i <= n; i++ {
		w.hosts = append(w.hosts, host(i))
	}
	return w
}

// The first of three voters has a proposal that the others reject. Its other proposals are still decided.
func TestRejectedWishStarvesNoOther(t *testing.T) {
	first, missed, dead, candidate := host(1), host(4), host(5), host(6)
	rejected := map[string]func(*Inputs){
		"expiry":   func(e *Inputs) { e.Expired = slices.Insert(e.Expired, 0, missed) },
		"operator": func(e *Inputs) { e.RequestedTakeover = Proposal{Op: OpTake, Hosts: []HostID{missed, first}} },
		"drop":     func(e *Inputs) { e.WasReset = func(o HostID) bool { return o == host(3) } },
	}

	for name, wish := range rejected {
		t.Run(name, func(t *testing.T) {
			w := withVoters(t, 3, 6)
			w.dead[dead] = true
			for range 12 {
				e := w.env(first)
				e.Alive = func(o HostID) bool { return o != missed && o != dead }
				e.Dead = func(o HostID) bool { return o == missed || o == dead }
				e.Expired = []HostID{dead}
				wish(&e)
				w.facts = append(w.facts, w.ledger(first).Next(e)...)
				for _, h := range []HostID{host(2), host(3)} {
					w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
				}
			}

			l := w.ledger(first)
			if removed := l.Removed(); !removed[dead] || removed[missed] || !l.isVoter(candidate) {
				t.Errorf("removed: %v, voters: %v; want %v removed, and %v voting", removed, l.Voters(), dead, candidate)
			}
		})
	}
}

func TestProbationIsSkippedOnlyAtTheSameQuorum(t *testing.T) {
	for _, tc := range []struct {
		voters int
		pair   bool
		want   int
	}{{1, false, 1}, {2, false, 3}, {2, true, 2}, {3, false, 3}, {4, false, 5}} {
		w := withVoters(t, tc.voters, 7)
		for range 10 {
			for _, h := range w.hosts {
				e := w.env(h)
				e.OnProbation = func(HostID) bool { return true }
				e.TwoHostMesh = tc.pair
				w.facts = append(w.facts, w.ledger(h).Next(e)...)
			}
		}
		if got := len(w.ledger(host(1)).Voters()); got != tc.want {
			t.Errorf("%d voters (pair: %v) became %d, want %d", tc.voters, tc.pair, got, tc.want)
		}
	}
}

// A new host confirms a takeover without looking for the dead host, unless it has met that host.
func TestNewHostConfirmsAtOnce(t *testing.T) {
	facts, _ := wornFacts(1)
	l := newLedger(host(3), host(1), pfx("10.0.0.0/24"), facts)
	for _, unmet := range []bool{false, true} {
		e := Inputs{Dead: nobody, NeverReached: func(HostID) bool { return unmet }}
		if confirms := len(l.dueConfirmations(e)) > 0; confirms != unmet {
			t.Errorf("unmet: %v, confirms: %v", unmet, confirms)
		}
	}
}

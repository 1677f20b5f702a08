package ipam

import (
	"slices"
	"testing"
)

// B was reset and has handed its space to A, which has not accepted it yet. At that moment F takes over from B by
// force, with all hosts reachable. A learns of the takeover only after it has accepted.
func TestForcePreservesAcceptedGrants(t *testing.T) {
	for _, tc := range []struct {
		name    string
		accepts bool // A accepts before it learns of the takeover
		dead    bool // B is dead instead of departed
		want    string
	}{
		{"reset, A takes it", true, false, "A[10.0.0.0/25 10.0.0.128/26] C[10.0.0.192/26] D[] "},
		{"dead, A takes it", true, true, "A[10.0.0.0/25 10.0.0.128/26] C[10.0.0.192/26] D[] "},
		{"reset, A hears first", false, false, "A[10.0.0.0/25] C[10.0.0.192/26] D[10.0.0.128/26] "},
	} {
		w := threeOwners(t, 4)
		if tc.dead {
			w.dead[host(2)] = true
		} else {
			w.gone[host(2)] = true
		}
		g := w.give(host(2), host(1), "10.0.0.128/26")

		before := w.facts[:len(w.facts):len(w.facts)]
		w.facts = append(w.facts, w.ledger(host(4)).Force(host(2)))
		for range 3 {
			w.facts = append(w.facts, w.ledger(host(4)).Next(w.env(host(4)))...)
		}
		w.want(tc.name+", the forcer", w.usable(host(4)), "D[] ")

		if tc.accepts {
			a := newLedger(host(1), host(1), w.whole, before)
			if len(a.UnacceptedGrants()) != 1 {
				t.Fatal("A does not have exactly one unaccepted grant")
			}
			acc := Fact{By: host(1), Kind: FactAccept, Grant: g}
			t.Log(tc.name, "A uses", newLedger(host(1), host(1), w.whole, append(before, acc)).Usable(), "D uses", w.usable(host(4)))
			w.facts = append(w.facts, acc)
		}

		w.baseAt = 1
		w.converge()
		w.want(tc.name, w.usable(host(1), host(3), host(4)), tc.want)
		if w.ledger(host(1)).Base() == nil {
			t.Errorf("%s: the hosts did not decide a base", tc.name)
		}
	}
}

// F takes over from D by force, and dies before completing that; A learns of it, but E does not. A then takes over
// from F by a decision, which includes what F was due from D. E confirms the decision, but may still accept D's grant,
// because it knows of no takeover of D.
func TestNestedForceNeedsAllConfirmations(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.give(host(1), host(5), "10.0.0.32/27")
	w.converge()

	// D (4) grants space to E (5), which learns of it late. D dies, and then C (3), which forced D's takeover.
	g := w.give(host(4), host(5), "10.0.0.64/27")
	gift := w.facts[len(w.facts)-1]
	w.dead[host(4)], w.dead[host(3)] = true, true
	force := w.ledger(host(3)).Force(host(4))
	w.take[host(1)] = Proposal{Op: OpTake, Hosts: []HostID{host(3), host(1)}}
	// without returns the facts that E knows.
	without := func() (out []Fact) {
		for _, f := range w.facts {
			if f.Kind != FactForce && !(f.Kind == FactGrant && f.Grant == gift.Grant) {
				out = append(out, f)
			}
		}
		return out
	}

	for range 30 {
		if len(w.ledger(host(1)).Takeovers()) > 0 {
			if !slices.ContainsFunc(w.facts, func(f Fact) bool { return f.Kind == FactForce }) {
				// A and B learn of the forced takeover.
				w.facts = append(w.facts, force)
			}
		}
		for _, h := range []HostID{host(1), host(2), host(5)} {
			l := w.ledger(h)
			if h == host(5) {
				l = newLedger(h, host(1), w.whole, without())
			}
			w.facts = append(w.facts, l.Next(w.env(h))...)
		}
	}

	// Then D's oplog arrives, before C's and before A's last facts.
	var known []Fact
	for _, f := range w.facts {
		if f.Kind != FactForce && !(f.By == host(1) && (f.Kind == FactTakeoverCompleted || f.Kind == FactAccept)) {
			known = append(known, f)
		}
	}
	e := newLedger(host(5), host(1), w.whole, known)
	if len(e.UnacceptedGrants()) == 1 {
		e = newLedger(host(5), host(1), w.whole, append(known, Fact{By: host(5), Kind: FactAccept, Grant: g}))
	}
	a := w.ledger(host(1))
	t.Log("A", a.Takeovers(), a.Usable(), a.voters, "E waits", e.UnacceptedGrants(), e.Takeovers(), e.Usable(), "unheard", a.MissingConfirmations(a.takeovers.all[len(a.takeovers.all)-1], w.env(host(1))), show(a.Ring()))
	for _, p := range a.Usable() {
		for _, q := range e.Usable() {
			if p.Overlaps(q) {
				t.Errorf("A uses %v and E uses %v, which overlap; takeovers %v", a.Usable(), e.Usable(), a.Takeovers())
			}
		}
	}

	w.facts = append(w.facts, Fact{By: host(5), Kind: FactAccept, Grant: g})
	delete(w.take, host(1))
	w.baseAt = 1
	w.converge()
	w.want("healed", w.usable(host(1), host(2), host(5)), "A[10.0.0.0/27 10.0.0.96/27 10.0.0.192/26] B[10.0.0.128/26] E[10.0.0.32/27 10.0.0.64/27] ")
}

// C is partitioned, takes over from B and then D by force, and dies before completing the second takeover. Meanwhile A
// and B decide that A takes over from C, in the instance that C closed by force. D's space must get an owner in the
// end.
func TestForceByHostThatIsTakenOver(t *testing.T) {
	w := threeOwners(t, 5)
	w.give(host(1), host(4), "10.0.0.64/26")
	w.converge()
	heard := len(w.facts)

	w.dead[host(3)] = true
	w.take[host(1)] = Proposal{Op: OpTake, Hosts: []HostID{host(3), host(1)}}
	w.converge()
	delete(w.take, host(1))
	if n := len(w.ledger(host(1)).Takeovers()); n != 1 {
		t.Fatalf("got %d takeovers, want 1", n)
	}

	w.whileIsolated(host(3), heard, func() {
		w.facts = append(w.facts, w.ledger(host(3)).Force(host(5)))
		w.converge()
		w.facts = append(w.facts, w.ledger(host(3)).Force(host(4)))
	})
	// These hosts never return.
	w.dead[host(3)], w.dead[host(4)], w.dead[host(5)] = true, true, true
	w.converge()

	for range 3 {
		for _, d := range []int{3, 4, 5} {
			l := w.ledger(host(1))
			env := w.env(host(1))
			v := Proposal{Op: OpTake, Hosts: []HostID{host(d), host(1)}}
			t.Log(letter(host(d)), "mortal", l.CanTakeOver(host(d)), l.Takeovers(), "instance", l.Instance())
			if !l.CanTakeOver(host(d)) || !env.Dead(host(d)) {
				continue
			}
			n := len(l.Takeovers())
			for k := 0; k < 20 && len(w.ledger(host(1)).Takeovers()) == n; k++ {
				w.take[host(1)] = v
				for _, h := range w.hosts[:2] {
					w.facts = append(w.facts, w.ledger(h).Next(w.env(h))...)
				}
			}
			delete(w.take, host(1))
			w.converge()
		}
	}

	w.baseAt = 1
	w.converge()
	w.want("all", w.usable(host(1), host(2)), "A[10.0.0.0/25 10.0.0.192/26] B[10.0.0.128/26] ")
	if w.ledger(host(1)).Base() == nil {
		t.Error("the hosts did not decide a base")
	}
}

package addrspace

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/testenv"
)

// A laptop has visited two hosts. Later one of the two is replaced. The reset must leave a quorum.
//
//weft:stage long-simulations
func TestResetAfterVisitKeepsQuorum(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(2)
		old, home, laptop := h.live[0], h.live[1], h.visitor()
		h.vanish(laptop)
		h.visitor() // the replacement
		time.Sleep(2 * deadAfter)

		if err := h.reset(old); err != nil {
			t.Fatalf("the reset is refused: %s", api.Describe(err))
		}
		if _, err := home.RemovePeer(t.Context(), laptop.name, false); err != nil {
			t.Errorf("weft rmpeer: %s", api.Describe(err))
		}
	})
}

// Two of three servers are replaced while two runners work. The free seats must go to the replacements, which have
// been there for longer.
//
//weft:stage long-simulations
func TestFreeSeatGoesToTheOldestCandidate(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		servers := slices.Clone(h.live)
		var runners []*node
		for _, first := range []byte{0xf0, 0xf1, 1, 2} {
			h.weekOld()
			b := h.add(0, h.sortAt(first))
			h.weekOld()
			if err := b.work(); err != nil {
				t.Fatal(err)
			}
			if first < 0xf0 {
				runners = append(runners, b)
			}
			time.Sleep(2 * candidacyDelay)
		}

		for _, b := range servers[1:] {
			if err := h.reset(b); err != nil {
				t.Fatal(err)
			}
			time.Sleep(2 * candidacyDelay)
		}

		for _, b := range runners {
			h.vanish(b)
		}
		time.Sleep(deadAfter + 20*time.Second)
		if _, err := servers[0].RemoveDead(t.Context(), deadAfter, false); err != nil {
			t.Errorf("all three servers run, and weft rmpeer --dead: %s", api.Describe(err))
		}
	})
}

// A server has a worker beside it, and a second host at home. The home's uplink fails while a laptop visits there.
// The worker never loses its server, so it must keep its addresses, as it does without the laptop.
//
//weft:stage long-simulations
func TestVisitorGivesHomeNoQuorum(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(2)
		server, w := h.live[0], h.worker()
		h.visitor()

		h.split(server, w)
		time.Sleep(2 * deadAfter)
		h.net.SetGate(nil)
		time.Sleep(40 * time.Second)
		if lostAllocs := w.UnusableAddrs().Lost; len(lostAllocs) > 0 {
			t.Errorf("the worker has lost %d addresses", len(lostAllocs))
		}
		h.check()
	})
}

// Two voters refill the seat of a third one without probation, even after a restart, but only for a day.
//
//weft:stage long-simulations
func TestThirdSeatStaysOpenForADay(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		loseThird := func() {
			if err := h.reset(h.live[2]); err != nil {
				t.Fatal(err)
			}
		}
		voters := func() int { return len(h.live[0].view().Ledger.Voters()) }

		loseThird()
		time.Sleep(time.Second)
		for _, b := range slices.Clone(h.live) {
			h.restart(b)
			time.Sleep(20 * time.Second)
		}
		h.visitor()
		if n := voters(); n != 3 {
			t.Fatalf("%d voters after a replacement has joined, want 3", n)
		}

		loseThird()
		time.Sleep(time.Second)
		for _, b := range h.live {
			b.mu.Lock()
			b.thirdVoterLostAt = b.thirdVoterLostAt.Add(-maxProbation)
			b.mu.Unlock()
		}
		h.visitor()
		if n := voters(); n != 2 {
			t.Errorf("%d voters after a visit on the next day, want 2", n)
		}
	})
}

package addrspace

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
)

// While a new worker joins every 40 s, the addresses of vanished ones must come back.
//
//weft:stage long-simulations
func TestAddressesReturnUnderSteadyChurn(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)

		var first ipam.HostID
		for i := range 8 {
			w := h.add(time.Minute)
			if err := w.work(); err != nil {
				t.Fatal(err)
			}
			if i == 0 {
				first = ipam.HostID(w.opts.ID)
			}
			if len(h.live) > 5 {
				h.vanish(h.live[3])
			}
			time.Sleep(40 * time.Second)
		}

		if ps := h.live[0].view().Ledger.Ring().Owned(first); len(ps) > 0 {
			t.Errorf("the first worker vanished four minutes ago and still owns %v: %s", ps, h.stats(h.live[0]))
		}
	})
}

// A worker that loses power after its hello, and before it has sent its oplog, is known to one host only. That must not
// keep the addresses of later workers from coming back.
//
//weft:stage long-simulations
func TestWorkerVanishesWhileJoining(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		// Workers join through the first voter, which proposes removals.
		for i, b := range h.live {
			if ipam.HostID(b.opts.ID) == b.view().Ledger.Voters()[0] {
				h.live[0], h.live[i] = b, h.live[0]
				break
			}
		}
		server := h.live[0]

		half := h.add(time.Minute, func(b *node) {
			h.net.SetLink(b.host, server.host, simnet.Link{Delay: 50 * time.Millisecond})
			go func() {
				for range 1000 {
					time.Sleep(5 * time.Millisecond)
					if _, known := server.mesh.State().Host(b.id.ID()); known {
						b.host.Crash()
						return
					}
				}
			}()
		})
		h.vanish(half)
		synctest.Wait()
		if known, entries := h.knownBy(half), len(server.mesh.State().Logs[half.id.ID()]); known != 1 || entries > 0 {
			t.Fatalf("the worker is not half-joined: %d hosts know it, and the server has %d of its entries", known, entries)
		}

		w := h.add(time.Minute)
		if err := w.work(); err != nil {
			t.Fatal(err)
		}
		id := ipam.HostID(w.opts.ID)
		time.Sleep(5 * time.Second)
		h.vanish(w)
		time.Sleep(3 * time.Minute)
		if ps := server.view().Ledger.Ring().Owned(id); len(ps) > 0 {
			t.Errorf("the next worker still owns %v: %s", ps, h.stats(server))
		}

		if err := h.add(0).work(); err != nil {
			t.Fatal(err)
		}
		if !h.within(20*time.Minute, func() bool { return len(server.view().Ledger.Voters()) == 4 }) {
			t.Errorf("a new permanent host does not become a voter: %s; notices: %q", h.stats(server),
				server.noticeTexts(func(s string) string { return s }))
		}
	})
}

// Removed hosts must stop counting towards the limit of 4,096, and towards what each new host downloads.
//
//weft:stage ipam
func TestRemovedHostsStopCounting(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)

		for i := 1; i <= 60; i++ {
			w := h.add(time.Minute)
			if err := w.work(); err != nil {
				t.Fatal(err)
			}
			h.vanish(w)
			if i%20 == 0 {
				time.Sleep(3 * time.Minute)
			}
		}

		if n := h.add(time.Minute).mesh.Stats().Authors; n > 45 {
			t.Errorf("a new host gets %d oplogs in a mesh of 4 hosts: %s", n, h.stats(h.live[0]))
		}
	})
}

// A removal that the other voters reject for ever must not hold up other decisions.
//
//weft:stage long-simulations
func TestRejectedRemovalStarvesNothing(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		first := h.firstVoter()
		// The first voter goes last, so that the other hosts admit new ones.
		h.live = append(slices.DeleteFunc(h.live, func(b *node) bool { return b == first }), first)

		w := h.add(time.Minute)
		time.Sleep(5 * time.Second)
		h.vanish(w)
		time.Sleep(30 * time.Second)
		// Only the first voter misses the worker.
		for _, b := range h.live[:2] {
			b.mu.Lock()
			b.presence.lastUpAt[w.id.ID()] = time.Now().Add(time.Hour)
			b.mu.Unlock()
		}
		time.Sleep(3 * time.Minute)
		if first.view().removed[ipam.HostID(w.id.ID())] {
			t.Fatal("the removal was not rejected")
		}

		first.mu.Lock()
		first.memberSince = time.Now() // no probation
		first.proposer.nextBallotAt = time.Now().Add(ballotBackoff(maxSilentDoublings))
		first.mu.Unlock()
		if err := h.add(0).work(); err != nil {
			t.Fatal(err)
		}
		if !h.within(10*time.Minute, func() bool { return len(first.view().Ledger.Voters()) == 4 }) {
			t.Errorf("a new permanent host does not become a voter: %s", h.stats(first))
		}
		if n := countRingEntries(first.mesh.State()); n > 80 {
			t.Errorf("the ballots took %d entries", n)
		}
	})
}

func (h *cluster) firstVoter() *node {
	first := h.live[0].view().Ledger.Voters()[0]
	return h.live[slices.IndexFunc(h.live, func(b *node) bool { return ipam.HostID(b.opts.ID) == first })]
}

// All hosts of a week-old mesh are replaced one by one, as a managed Kubernetes cluster does it.
//
//weft:stage long-simulations
func TestRollingReplacementKeepsQuorum(t *testing.T) {
	testenv.Heavy(t)
	for name, n := range map[string]int{"three hosts": 3, "four hosts": 4} {
		t.Run(name, func(t *testing.T) { replaceAll(t, n) })
	}
}

func replaceAll(t *testing.T, n int) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(n)

		for range n {
			h.weekOld()
			if err := h.add(0).work(); err != nil {
				t.Fatal(err)
			}
			h.weekOld()
			time.Sleep(30 * time.Second)
			oldest := h.live[0]
			h.vanish(oldest)
			time.Sleep(deadAfter + 15*time.Second)
			if _, err := h.live[0].RemovePeer(t.Context(), oldest.name, false); err != nil {
				t.Fatalf("%v: %s", err, h.stats(h.live[0]))
			}
			h.check()
		}
		h.quiet()
	})
}

// The laptop of a two-host mesh is removed, and stays away while workers come and go and the secret is rotated. It is
// not forgotten, and returns without a new token. A forgotten worker can still be evicted and removed by its ID.
//
//weft:stage long-simulations
func TestRemovedLaptopReturns(t *testing.T) {
	testenv.Heavy(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(2)
		server, laptop := h.live[0], h.live[1]
		stolen := h.add(time.Minute)
		time.Sleep(5 * time.Second)

		h.off(stolen)
		h.off(laptop)
		time.Sleep(2 * deadAfter)
		if _, err := server.RemovePeer(t.Context(), laptop.name, true); err != nil {
			t.Fatal(err)
		}
		h.age()
		id := stolen.id.ID()
		if server.knows(stolen) {
			t.Fatalf("the worker is not forgotten: %s", h.stats(server))
		}
		if !server.IsRemoved(id) {
			t.Fatalf("the worker is not removed: %s", h.stats(server))
		}
		if !server.knows(laptop) {
			t.Fatalf("the laptop is forgotten: %s", h.stats(server))
		}
		if server.IsRemoved(laptop.id.ID()) {
			t.Fatalf("the laptop is removed: %s", h.stats(server))
		}

		if err := server.mesh.ReplaceSecret(t.Context(), id); err != nil {
			t.Fatal(err)
		}
		if _, err := server.RemovePeer(t.Context(), id.String(), false); err != nil {
			t.Error(err)
		}

		h.start(laptop, false)
		h.start(stolen, false)
		if !h.within(3*time.Minute, func() bool { return !server.view().removed[ipam.HostID(laptop.id.ID())] }) {
			t.Fatal("the laptop does not return")
		}
		if x, known := server.mesh.State().Host(id); known && x.Liveness != mesh.Evicted {
			t.Errorf("the evicted host is %v", x.Liveness)
		}

		h.off(stolen)
		if err := laptop.work(); err != nil {
			t.Error(err)
		}
		h.quiet()
	})
}

// The only server is reset right after its replacement has joined, before that would offer to vote.
func TestSoleVoterAppointsSuccessor(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		// The probation is half of this time.
		time.Sleep(10 * time.Minute)
		successor := h.add(0)
		if err := successor.work(); err != nil {
			t.Fatal(err)
		}
		if successor.view().Ledger.IsCandidate(ipam.HostID(successor.opts.ID)) {
			t.Fatal("the successor offers to vote already")
		}

		if err := h.reset(h.live[0]); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		if voters := successor.view().Ledger.Voters(); !slices.Equal(voters, []ipam.HostID{ipam.HostID(successor.opts.ID)}) {
			t.Errorf("voters = %v, want only the successor", voters)
		}
	})
}

package addrspace

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// A voter was off while a host was reset and forgotten. It first meets a new member, which has no tombstone.
//
//weft:stage ipam
func TestScheduleStaleVoterMeetsNewcomer(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		sleeper := h.firstVoter()
		visitor := h.visitor()

		h.off(sleeper)
		time.Sleep(20 * time.Second)
		if err := h.reset(visitor); err != nil {
			t.Fatal(err)
		}
		h.age()
		if !h.within(2*deadAfter, func() bool { return h.knownBy(visitor) == 0 }) {
			t.Fatal("the host is not forgotten")
		}

		newcomer := h.add(time.Hour)
		time.Sleep(5 * time.Second)
		h.split(sleeper, newcomer)
		slices.Reverse(h.live)
		h.start(sleeper, false)
		if !h.within(time.Minute, func() bool { return newcomer.knows(visitor) }) {
			t.Fatal("the reset host does not come back")
		}
		h.check()

		h.net.SetGate(nil)
		h.live = append(h.live[1:], newcomer)
		if !h.within(2*deadAfter, func() bool { return h.knownBy(visitor) == 0 }) {
			t.Errorf("the reset host is still known by %d hosts", h.knownBy(visitor))
		}
		h.reclaims()
		h.quiet()
	})
}

// An evicted host is forgotten. It returns together with a removed member that has missed the eviction.
//
//weft:stage ipam
func TestScheduleEvictedHostReturnsWithStaleMember(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		server, stale, stolen := h.live[0], h.live[2], h.worker()

		h.off(stale)
		h.off(stolen)
		time.Sleep(deadAfter + 20*time.Second)
		if err := server.mesh.ReplaceSecret(t.Context(), stolen.id.ID()); err != nil {
			t.Fatal(err)
		}
		h.keyring = server.mesh.Keyring()
		if _, err := server.RemovePeer(t.Context(), stale.name, false); err != nil {
			t.Log(err)
		}
		h.age()
		if !h.within(2*deadAfter, func() bool { return h.knownBy(stolen) == 0 }) {
			t.Fatal("the evicted host is not forgotten")
		}

		h.keyring.Number = 0
		h.split(stale, stolen)
		h.start(stale, false)
		h.start(stolen, false)
		if !h.within(time.Minute, func() bool { return stale.view().reachable(ipam.HostID(stolen.id.ID())) }) {
			t.Fatal("the two do not meet")
		}

		h.net.SetGate(nil)
		time.Sleep(2 * deadAfter)
		for _, b := range h.live[:3] {
			x, known := b.mesh.State().Host(stolen.id.ID())
			if !b.mesh.Keyring().HasEvicted(stolen.id.ID()) || (known && x.Liveness != mesh.Evicted) {
				t.Errorf("%s sees the evicted host as %v", b.name, x.Liveness)
			}
		}
		if stolen.mesh.Keyring().Number > 0 {
			t.Error("the evicted host has the new secret")
		}

		h.off(stolen)
		h.keyring = server.mesh.Keyring()
		h.reclaims()
		h.quiet()
	})
}

// A sole voter crashes in its reset, after it has made its successor a voter. It restarts, and is reset again.
//
//weft:stage ipam
func TestScheduleSoleVoterCrashesInHandover(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(1)
		server, next := h.live[0], h.visitor()

		r, err := server.BeginReset(t.Context(), false)
		if err != nil {
			t.Fatal(err)
		}
		to, err := r.FindRecipient(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		h.isolate(next)
		r.stopVoting(t.Context(), to)
		if n := len(server.view().Ledger.Voters()); n != 2 {
			t.Fatalf("%d voters", n)
		}

		h.off(server)
		h.net.SetGate(nil)
		h.start(server, false)
		time.Sleep(promiseCooldown)
		h.check()

		if err := h.reset(server); err != nil {
			t.Fatal(err)
		}
		time.Sleep(20 * time.Second)
		if l := next.view().Ledger; len(l.Voters()) != 1 || !slices.Equal(l.Usable(), []netip.Prefix{wholeRange}) {
			t.Errorf("voters %v, space %v, notices %q", l.Voters(), l.Usable(), next.notices())
		}
	})
}

// A forgotten worker returns through one member while the taker is cut off, and gets space from that member, which
// then dies. The taker must leave that space alone.
//
//weft:stage ipam
func TestScheduleReturnedHostKeepsGrantOfDeadDonor(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := newCluster(t)
		h.permanent(3)
		donor, taker, worker := h.live[0], h.live[2], h.worker()

		h.off(worker)
		h.age()
		if !h.within(2*deadAfter, func() bool { return h.knownBy(worker) == 0 }) {
			t.Fatal("the worker is not forgotten")
		}

		h.isolate(taker)
		h.start(worker, false)
		if !h.within(time.Minute, func() bool { return !donor.view().removed[ipam.HostID(worker.id.ID())] }) {
			t.Fatal("the worker does not return")
		}
		if _, err := donor.grantSpace(worker.id.ID(), wholeRange); err != nil {
			t.Fatal(err)
		}
		time.Sleep(10 * time.Second)
		had := worker.view().Ledger.Usable()

		h.vanish(donor)
		time.Sleep(deadAfter + 10*time.Second)
		// The new owner hears of the worker only from the third voter.
		h.net.SetGate(func(src, dst netip.Addr) bool {
			return !(taker.has(src) && worker.has(dst)) && !(worker.has(src) && taker.has(dst))
		})
		h.within(time.Minute, func() bool { return len(taker.view().reachableVoters()) == 2 })
		if _, err := taker.RemovePeer(t.Context(), donor.name, false); err != nil {
			t.Fatal(err)
		}
		h.check()
		if now := worker.view().Ledger.Usable(); len(had) == 0 || !slices.Equal(had, now) {
			t.Errorf("the worker had %v, and has %v", had, now)
		}
	})
}

// One of two voters crashes with a vote that it has not sent, and is removed by force. The other decides a base and
// forgets a worker. Then the first returns, and its vote decides the instance that the force had closed.
//
//weft:stage ipam
func TestScheduleLateVoteAfterForgetting(t *testing.T) {
	testenv.Long(t)
	for name, stays := range map[string]int{"the first host stays": 0, "the second host stays": 1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := newCluster(t)
				h.permanent(2)
				server, home := h.live[stays], h.live[1-stays]
				h.live = []*node{server, home}
				gone := h.worker()
				h.vanish(gone)
				h.isolate(home)
				ballot := ipam.Ballot{Round: 1, By: ipam.HostID(server.opts.ID)}
				take := ipam.Proposal{Op: ipam.OpTake, Hosts: []ipam.HostID{ipam.HostID(gone.id.ID()), ballot.By}}
				vote := ipam.Vote{Instance: server.view().Ledger.Instance(), Promised: ballot, Accepted: ballot, Value: take}
				says := func(b *node) {
					p, err := payload.EncodeFact(ipam.Fact{By: ipam.HostID(b.opts.ID), Kind: ipam.FactVote, Vote: vote})
					if err == nil {
						_, err = b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: p})
					}
					if err != nil {
						t.Fatal(err)
					}
				}

				says(home)
				vote.Intent = take
				says(server)
				h.off(home)
				h.net.SetGate(nil)
				time.Sleep(deadAfter + 20*time.Second)

				if _, err := server.RemovePeer(t.Context(), home.name, true); err != nil {
					t.Fatal(err)
				}
				time.Sleep(10 * time.Second)
				w := h.worker()
				h.age()
				if !h.within(2*deadAfter, func() bool { return h.knownBy(gone) == 0 }) {
					t.Fatal("the worker is not forgotten")
				}

				h.start(home, false)
				time.Sleep(deadAfter)
				if n := len(w.UnusableAddrs().Lost) + len(server.UnusableAddrs().Lost); n > 0 {
					t.Errorf("%d addresses are lost: %s", n, h.stats(server))
				}
				h.reclaims()
				h.quiet()
			})
		})
	}
}

package mesh

import (
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"weft/peer"
)

// Two hosts run one sync at a time. If both start one at once, that of the lower ID proceeds, and one that the peer
// has abandoned is aborted.
func TestWhichSyncProceeds(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		lower, higher := peer.ID{1}, peer.ID{9}
		for about, c := range map[string]struct {
			peer                        peer.ID
			firstIsClient, nextIsClient bool
			edit                        func(first *turn)
			begins, aborts              bool
		}{
			"both started here":          {lower, true, true, func(*turn) {}, false, false},
			"ours during theirs":         {lower, false, true, func(*turn) {}, false, false},
			"theirs, with a lower ID":    {lower, true, false, func(*turn) {}, true, false},
			"theirs, with a higher ID":   {higher, true, false, func(*turn) {}, false, false},
			"theirs, after an answer":    {lower, true, false, (*turn).markAnswered, false, false},
			"theirs again":               {higher, false, false, func(*turn) {}, false, true},
			"theirs, after a restart":    {higher, true, false, func(first *turn) { first.link.rec.BootNonce++ }, false, true},
			"theirs, while ours is slow": {higher, true, false, func(*turn) { time.Sleep(staleAfter - 1) }, false, false},
			"theirs, while ours stalls":  {higher, true, false, func(*turn) { time.Sleep(staleAfter) }, false, true},
		} {
			p := newHostPair(t)
			l, err := p.client.sessions.openLink(t.Context(), purposeJoin, peer.ID{}, publicAddr)
			if err != nil {
				t.Fatal(err)
			}
			l.id = c.peer
			s := newSchedule(peer.ID{5})
			first, next := s.newTurn(l, c.firstIsClient), s.newTurn(&link{id: c.peer, rec: l.rec}, c.nextIsClient)
			first.begin(t.Context(), 0)
			c.edit(first)

			start := time.Now()
			begins := next.begin(t.Context(), 0)
			aborts := l.sess.SetDeadline(time.Time{}) != nil
			if begins != c.begins || aborts != c.aborts || (time.Since(start) == staleAfter) != aborts {
				t.Errorf("%s: begins %t after %v, aborts %t", about, begins, time.Since(start), aborts)
			}
			next.end()
			if !s.isSyncing(c.peer) {
				t.Errorf("%s: ending the second sync has ended the first", about)
			}
			l.close()
		}
	})
}

// Each kind of sync has its own slots. A sync without one waits, longer on a slow path, and takes the next free slot.
func TestSyncsWaitForASlot(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		s, started := newSchedule(peer.ID{}), 0
		for _, c := range []struct {
			isClient, viaTunnel bool
			slots               int
		}{{true, false, maxJoins}, {false, false, maxServed}, {false, true, maxServed}} {
			newTurn := func() *turn {
				started++
				return s.newTurn(&link{id: peer.ID{byte(started)}, purpose: purposeJoin, viaTunnel: c.viaTunnel, rtt: time.Second}, c.isClient)
			}
			var last *turn
			for range c.slots {
				if last = newTurn(); !last.begin(t.Context(), 0) {
					t.Fatalf("%+v: no slot", c)
				}
			}
			if start := time.Now(); newTurn().begin(t.Context(), time.Second) || time.Since(start) != 4*time.Second {
				t.Errorf("%+v: got a slot, or gave up after %v", c, time.Since(start))
			}

			waiter := newTurn()
			go waiter.begin(t.Context(), time.Second)
			synctest.Wait()
			running, waiting := s.countTurns()
			last.end()
			synctest.Wait()
			if now, still := s.countTurns(); waiting != 1 || still != 0 || now != running || !s.isSyncing(waiter.link.id) {
				t.Errorf("%+v: %d and then %d waited", c, waiting, still)
			}
		}

		busy, idle := peer.ID{1}, peer.ID{255}
		for want, l := range map[time.Duration]*link{
			turnWait: {id: busy, purpose: purposeJoin}, 0: {id: busy, purpose: purposeSync}, syncWait: {id: idle, purpose: purposeSync},
		} {
			if got := s.newTurn(l, asServer).serverWait(); got != want {
				t.Errorf("a %v with %v waits %v, want %v", l.purpose, l.id, got, want)
			}
		}
	})
}

// A server without a free slot refuses a sync as busy, unless there is nothing to transfer.
func TestBusyServerRefusesOnlyTransfers(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		p := newHostPair(t)
		for _, step := range []struct {
			slots int
			want  string
		}{{0, "busy with other oplog syncs"}, {1, ""}, {0, ""}} {
			p.server.syncer.schedule.tunnelSlots.max = step.slots
			p.client.members.listComplete = false
			p.client.ReconfirmOwnLog()
			time.Sleep(time.Minute)
			if err := p.client.Sync(t.Context(), p.server.id); !errorHas(err, step.want) || p.client.members.listComplete != (err == nil) {
				t.Errorf("%+v: %v, members known: %t", step, err, p.client.members.listComplete)
			}
			synctest.Wait()
		}
		if got := p.server.Counters(); got["sync_refused_busy"] != 1 || got["repairs"] != 1 || !p.client.State().OwnLogConfirmed {
			t.Errorf("counters = %v, confirmed %t", got, p.client.State().OwnLogConfirmed)
		}
	})
}

// Different roots start only a few syncs at a time, one per host and gap, and none if the roots converge meanwhile.
func TestRepairsAreLimited(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		m.syncer.schedule.startedHere[peer.ID{9}] = &turn{}
		for i, step := range []struct {
			pause time.Duration
			hosts []byte
			root  [32]byte
			syncs uint64
		}{
			{0, []byte{1, 1}, [32]byte{}, 1},
			{syncGap, []byte{1}, [32]byte{}, 0},
			{1, []byte{1, 2, 3}, [32]byte{}, maxSyncs},
			{0, []byte{4}, m.logs.rootHash(), 0},
			{0, []byte{9}, [32]byte{}, 0},
		} {
			time.Sleep(step.pause)
			before := m.Counters()["sync_failed"]
			var wg sync.WaitGroup
			for _, id := range step.hosts {
				m.syncer.scheduleRepair(t.Context(), &wg, rootMismatch{peer.ID{id}, step.root})
			}
			wg.Wait()
			if got := m.Counters()["sync_failed"] - before; got != step.syncs {
				t.Errorf("step %d: %d syncs, want %d", i, got, step.syncs)
			}
		}
	})
}

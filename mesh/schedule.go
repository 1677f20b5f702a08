package mesh

import (
	"context"
	"math"
	"sync"
	"time"

	"weft/peer"
)

// A sync can saturate the link between two hosts, so concurrent syncs would all be slow. Each pair of hosts
// therefore runs one at a time, and a host serves only a few. A client that gets no slot within turnWait is
// refused as busy and retries later.
const (
	maxJoins  = 32 // concurrent outbound joins that are syncing oplogs or creating a tunnel
	maxServed = 8  // exchanges served through the tunnel, and as many on the underlay
	turnWait  = linkTimeout / 2
	// after this time and two round trips without progress, the other side may have ended an exchange unnoticed
	staleAfter = time.Second
	syncWait   = 2 * time.Second // replaces turnWait for a plain sync, whose client can try another host
	// exchangeTrips is how many round trips an exchange takes. A wait for another one to end grows by as many.
	exchangeTrips = 3
)

// schedule decides which exchanges of logs may run.
type schedule struct {
	self peer.ID

	mu      sync.Mutex        // guards the fields below, and those of pools and turns
	own     map[peer.ID]*turn // started by this host
	serving map[peer.ID]*turn // started by others
	waiting int
	ended   chan struct{} // closed and replaced when a slot is released

	joins, syncs, inside, outside pool
}

// pool limits the number of concurrent syncs of one kind.
type pool struct{ max, inUse int }

// turn is one exchange with a host, running or waiting.
type turn struct {
	schedule *schedule
	link     *link
	mine     bool // started by this host
	answered bool // the other side has sent its root
	pool     *pool
	running  map[peer.ID]*turn // schedule.own or schedule.serving
}

func newSchedule(self peer.ID) *schedule {
	return &schedule{
		self:    self,
		own:     make(map[peer.ID]*turn),
		serving: make(map[peer.ID]*turn),
		ended:   make(chan struct{}),
		joins: pool{
			max: maxJoins,
		},
		syncs:   pool{max: math.MaxInt},
		inside:  pool{max: maxServed},
		outside: pool{max: maxServed},
	}
}

// turn makes the turn of an exchange. mine means that this host started it.
func (s *schedule) turn(l *link, mine bool) *turn {
	t := &turn{schedule: s, link: l, mine: mine, pool: &s.outside, running: s.serving}
	switch {
	case mine && l.purpose == purposeJoin:
		t.pool, t.running = &s.joins, s.own
	case mine:
		t.pool, t.running = &s.syncs, s.own
	case l.inside:
		t.pool = &s.inside
	}
	return t
}

// isSyncing reports whether an exchange with a host is running.
func (s *schedule) isSyncing(id peer.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.own[id] != nil || s.serving[id] != nil
}

// count is how many exchanges run, and how many wait.
func (s *schedule) count() (now, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.own) + len(s.serving), s.waiting
}

// begin waits for a slot and reports whether it got one. If so, the caller must call end.
func (t *turn) begin(ctx context.Context, wait time.Duration) bool {
	sched := t.schedule
	sched.mu.Lock()
	defer sched.mu.Unlock()

	if t.endStaleLocked() {
		// Leave the aborted syncs time to end.
		wait = max(wait, staleAfter)
	}
	if wait > 0 {
		wait += exchangeTrips * min(t.link.rtt, maxRTT)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()

	sched.waiting++
	defer func() { sched.waiting-- }()
	for !t.mayLocked() {
		ended := sched.ended
		sched.mu.Unlock()
		select {
		case <-ended:
		case <-ctx.Done():
		}
		sched.mu.Lock()
		if ctx.Err() != nil && !t.mayLocked() {
			return false
		}
	}

	t.pool.inUse++
	t.running[t.link.id] = t
	t.link.noteProgress(nil)
	return true
}

// endStaleLocked aborts syncs that the peer has abandoned, as shown by its starting a new one: those it
// started earlier, and those this host started that are stalled or involve its previous instance. It reports
// whether there were any.
func (t *turn) endStaleLocked() (some bool) {
	if t.mine {
		return false
	}
	for _, o := range []*turn{t.schedule.serving[t.link.id], t.schedule.own[t.link.id]} {
		if o != nil && (!o.mine || o.link.rec.BootNonce != t.link.rec.BootNonce || o.link.stalled()) {
			_ = o.link.s.Close()
			some = true
		}
	}
	return some
}

// mayLocked reports whether t's pool has a free slot and no other sync with its peer is running. If both hosts start a
// sync simultaneously, the one started by the host with the lower ID proceeds.
func (t *turn) mayLocked() bool {
	sched := t.schedule
	if sched.serving[t.link.id] != nil || t.pool.inUse >= t.pool.max {
		return false
	}
	o := sched.own[t.link.id]
	if o == nil {
		return true
	}
	return !t.mine && !o.answered && t.link.id.Compare(sched.self) < 0
}

// end releases the slot. It does nothing for a turn that has not begun.
func (t *turn) end() {
	sched := t.schedule
	sched.mu.Lock()
	defer sched.mu.Unlock()
	if t.running[t.link.id] == t {
		delete(t.running, t.link.id)
		t.pool.inUse--
		close(sched.ended)
		sched.ended = make(chan struct{})
	}
}

// noteAnswered notes that the other side has sent its root.
func (t *turn) noteAnswered() {
	t.schedule.mu.Lock()
	defer t.schedule.mu.Unlock()
	t.answered = true
}

// wait returns how long the server lets a client wait for a slot. A plain sync, unlike a join, does not wait if another
// sync with that client is running.
func (t *turn) wait() time.Duration {
	switch {
	case t.link.purpose != purposeSync:
		return turnWait
	case t.schedule.isSyncing(t.link.id):
		return 0
	}
	return syncWait
}

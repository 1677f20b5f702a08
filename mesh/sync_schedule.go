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
	maxServed = 8  // syncs served through the tunnel, and as many on the underlay
	turnWait  = linkTimeout / 2
	// After staleAfter and two round trips without progress, the other side may have ended a sync unnoticed.
	staleAfter = time.Second
	syncWait   = 2 * time.Second // replaces turnWait for a plain sync, whose client can try another host
	// syncRoundTrips is how many round trips a sync takes. A wait for another one to end grows by as many.
	syncRoundTrips = 3
)

// schedule decides which syncs may run.
type schedule struct {
	self peer.ID

	mu            sync.Mutex        // guards the fields below, and those of pools and turns
	startedHere   map[peer.ID]*turn // started by this host
	startedByPeer map[peer.ID]*turn // started by others
	waiting       int
	slotFreed     chan struct{} // closed and replaced when a slot is released

	joinSlots, syncSlots, tunnelSlots, underlaySlots slotPool
}

// slotPool limits the number of concurrent syncs of one kind.
type slotPool struct{ max, inUse int }

// turn is the claim of one sync to a slot in the schedule. It is running from begin to end.
type turn struct {
	schedule      *schedule
	link          *link
	isClient      bool // started by this host
	answered      bool // the other side has sent its root
	pool          *slotPool
	runningByPeer map[peer.ID]*turn // schedule.startedHere or schedule.startedByPeer
}

func newSchedule(self peer.ID) *schedule {
	return &schedule{
		self:          self,
		startedHere:   make(map[peer.ID]*turn),
		startedByPeer: make(map[peer.ID]*turn),
		slotFreed:     make(chan struct{}),
		joinSlots:     slotPool{max: maxJoins},
		syncSlots:     slotPool{max: math.MaxInt},
		tunnelSlots:   slotPool{max: maxServed},
		underlaySlots: slotPool{max: maxServed},
	}
}

// newTurn returns the turn for a sync over l, which has not begun. isClient means that this host started it.
func (s *schedule) newTurn(l *link, isClient bool) *turn {
	t := &turn{schedule: s, link: l, isClient: isClient, pool: &s.underlaySlots, runningByPeer: s.startedByPeer}
	switch {
	case isClient && l.purpose == purposeJoin:
		t.pool, t.runningByPeer = &s.joinSlots, s.startedHere
	case isClient:
		t.pool, t.runningByPeer = &s.syncSlots, s.startedHere
	case l.viaTunnel:
		t.pool = &s.tunnelSlots
	}
	return t
}

// isSyncing reports whether a sync with a host is running.
func (s *schedule) isSyncing(id peer.ID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.startedHere[id] != nil || s.startedByPeer[id] != nil
}

// countTurns is how many syncs run, and how many wait.
func (s *schedule) countTurns() (now, waiting int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.startedHere) + len(s.startedByPeer), s.waiting
}

// begin waits until this sync may run, and reports whether it may. If so, the caller must call end. Syncs compete for
// bandwidth, so each needs a slot in the pool for its kind, and two hosts normally run only one at a time.
//
// maxWait is the longest wait on a LAN. Zero means not to wait, except for syncs that begin itself has aborted.
func (t *turn) begin(ctx context.Context, maxWait time.Duration) bool {
	sched := t.schedule
	sched.mu.Lock()
	defer sched.mu.Unlock()

	// A peer that starts a sync has abandoned its earlier ones, which may still hold a slot.
	if t.abortStaleLocked() {
		// Leave the aborted syncs time to end.
		maxWait = max(maxWait, staleAfter)
	}

	// The sync that holds the slot takes longer on a slow path.
	if maxWait > 0 {
		maxWait += syncRoundTrips * min(t.link.rtt, maxRTT)
	}
	ctx, cancel := context.WithTimeout(ctx, maxWait)
	defer cancel()

	sched.waiting++
	defer func() { sched.waiting-- }()
	// This works like a condition variable with a timeout: end closes the channel whenever it frees a slot.
	for !t.mayBeginLocked() {
		slotFreed := sched.slotFreed
		sched.mu.Unlock()
		select {
		case <-slotFreed:
		case <-ctx.Done():
		}
		sched.mu.Lock()
		if ctx.Err() != nil && !t.mayBeginLocked() {
			return false
		}
	}

	// The pool and the map belong to the schedule, whose lock is held.
	t.pool.inUse++
	t.runningByPeer[t.link.id] = t
	// Restart the link's idle timer, so that the wait does not count as a stall.
	t.link.recordProgress()
	return true
}

// abortStaleLocked aborts syncs that the peer has abandoned, as shown by its starting a new one: those it started
// earlier, and those this host started that are stalled or involve its previous instance. It reports whether there
// were any.
func (t *turn) abortStaleLocked() (aborted bool) {
	if t.isClient {
		return false
	}
	for _, other := range []*turn{t.schedule.startedByPeer[t.link.id], t.schedule.startedHere[t.link.id]} {
		if other == nil {
			continue
		}
		peerRestarted := other.link.rec.BootNonce != t.link.rec.BootNonce
		if !other.isClient || peerRestarted || other.link.isStalled() {
			_ = other.link.sess.Close()
			aborted = true
		}
	}
	return aborted
}

// mayBeginLocked reports whether t's pool has a free slot and no other sync with its peer is running. If both hosts
// start a sync simultaneously, the one started by the host with the lower ID proceeds.
func (t *turn) mayBeginLocked() bool {
	sched := t.schedule
	if sched.startedByPeer[t.link.id] != nil || t.pool.inUse >= t.pool.max {
		return false
	}
	ours := sched.startedHere[t.link.id]
	if ours == nil {
		return true
	}
	return !t.isClient && !ours.answered && t.link.id.Compare(sched.self) < 0
}

// end releases the slot. It does nothing for a turn that has not begun.
func (t *turn) end() {
	sched := t.schedule
	sched.mu.Lock()
	defer sched.mu.Unlock()
	if t.runningByPeer[t.link.id] == t {
		delete(t.runningByPeer, t.link.id)
		t.pool.inUse--
		close(sched.slotFreed)
		sched.slotFreed = make(chan struct{})
	}
}

// markAnswered records that the peer has sent its root, after which this sync no longer yields to a simultaneous one.
func (t *turn) markAnswered() {
	t.schedule.mu.Lock()
	defer t.schedule.mu.Unlock()
	t.answered = true
}

// serverWait returns how long the server lets a client wait for a slot. A plain sync, unlike a join, does not wait if
// another sync with that client is running.
func (t *turn) serverWait() time.Duration {
	switch {
	case t.link.purpose != purposeSync:
		return turnWait
	case t.schedule.isSyncing(t.link.id):
		return 0
	}
	return syncWait
}

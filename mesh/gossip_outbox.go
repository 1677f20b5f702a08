package mesh

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"weft/internal/wait"
	"weft/mesh/oplog"
)

const (
	// flushMax is the number of entries per batch. A backlog is sent as one batch per flushPause.
	flushMax   = 64
	flushPause = 100 * time.Millisecond // gives peers time to verify a batch
	// maxQueued is the capacity of each queue. Further entries are dropped, and reach peers through syncs.
	maxQueued = 1024
)

// Local entries are retransmitted after these delays. Otherwise, with 50 hosts and 5% loss, most entries
// would miss some host and require a sync.
var repeatDelays = []time.Duration{25 * time.Millisecond, 150 * time.Millisecond}

// outbox queues the entries to broadcast. This host's own entries take priority over forwarded ones.
type outbox struct {
	counters  *counters
	wake      chan struct{}
	largeMesh atomic.Bool // more than smallMesh hosts were alive at the last send

	mu          sync.Mutex // guards the fields below
	own         []oplog.Entry
	relay       []oplog.Entry
	repeatQueue []repeat // sorted by due
}

// repeat is a scheduled retransmission of this host's own entries.
type repeat struct {
	entries []oplog.Entry
	due     time.Time
	nth     int // index into repeatDelays
}

// enqueue appends entries to a queue, and returns how many it dropped because the queue was full.
func (o *outbox) enqueue(queue *[]oplog.Entry, entries []oplog.Entry) (dropped int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := min(len(entries), max(0, maxQueued-len(*queue)))
	*queue = append(*queue, entries[:n]...)
	wait.Signal(o.wake)
	return len(entries) - n
}

// takeBatch removes and returns about flushMax entries to send now, and how long to wait before the next call. A wait
// of zero means until new entries arrive.
func (o *outbox) takeBatch(now time.Time) (own, relay []oplog.Entry, wait time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()

	room := flushMax
	take := func(queue *[]oplog.Entry) []oplog.Entry {
		n := min(room, len(*queue))
		room -= n
		out := slices.Clone((*queue)[:n])
		*queue = slices.Delete(*queue, 0, n)
		return out
	}

	// The batch is filled by priority: new entries of this host, its retransmissions that are due, and then the entries
	// of other hosts.
	own = take(&o.own)
	if len(own) > 0 {
		o.scheduleRepeatLocked(o.worthRepeating(own), 0, now)
	}

	for room > 0 && len(o.repeatQueue) > 0 && !o.repeatQueue[0].due.After(now) {
		r := o.repeatQueue[0]
		o.repeatQueue = slices.Delete(o.repeatQueue, 0, 1)
		own = append(own, r.entries...)
		room -= len(r.entries)
		o.scheduleRepeatLocked(r.entries, r.nth+1, now)
	}

	// A retransmission is not split, so it may have overfilled the batch.
	room = max(0, room)
	relay = take(&o.relay)

	switch {
	case len(o.own)+len(o.relay) > 0:
		wait = flushPause
	case len(o.repeatQueue) > 0:
		wait = max(time.Millisecond, o.repeatQueue[0].due.Sub(now))
	}
	return own, relay, wait
}

// worthRepeating returns the batch if it should be retransmitted, or else nil. In a large mesh, that needs a name
// among the entries: other kinds come in bursts while hosts join, and can wait for a sync if they are lost.
func (o *outbox) worthRepeating(entries []oplog.Entry) []oplog.Entry {
	isName := func(e oplog.Entry) bool { return e.Kind == oplog.KindName }
	if !o.largeMesh.Load() || slices.ContainsFunc(entries, isName) {
		return entries
	}
	return nil
}

// scheduleRepeatLocked schedules the nth retransmission of entries, unless there is none or too many are queued.
func (o *outbox) scheduleRepeatLocked(entries []oplog.Entry, nth int, now time.Time) {
	if len(entries) == 0 || nth >= len(repeatDelays) || len(o.repeatQueue)*flushMax >= maxQueued {
		return
	}
	r := repeat{entries: entries, due: now.Add(repeatDelays[nth]), nth: nth}
	i, _ := slices.BinarySearchFunc(o.repeatQueue, r.due, func(x repeat, t time.Time) int { return x.due.Compare(t) })
	o.repeatQueue = slices.Insert(o.repeatQueue, i, r)
}

func (o *outbox) queueLens() (own, relay int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.own), len(o.relay)
}

// broadcast sends this host's own new entries to all live hosts. Some may get lost; syncs
// repair that.
func (o *outbox) broadcast(entries []oplog.Entry) {
	o.counters.addN("gossip_left_to_digests", o.enqueue(&o.own, entries))
}

// forward forwards entries of others.
func (o *outbox) forward(entries []oplog.Entry) {
	o.counters.addN("gossip_left_to_digests", o.enqueue(&o.relay, entries))
}

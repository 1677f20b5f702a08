package mesh

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"weft/internal/wait"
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
var repeats = []time.Duration{25 * time.Millisecond, 150 * time.Millisecond}

// outbox queues the entries to broadcast. This host's own entries take priority over forwarded ones.
type outbox struct {
	count *counters
	poked chan struct{}
	large atomic.Bool // more than smallMesh hosts were alive at the last send

	mu    sync.Mutex // guards the fields below
	own   []Entry
	relay []Entry
	again []repeat // sorted by due
}

type repeat struct {
	entries []Entry
	due     time.Time
	nth     int // index into repeats
}

// put appends entries to a queue, and returns how many it dropped because the queue was full.
func (o *outbox) put(lane *[]Entry, entries []Entry) (dropped int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	n := min(len(entries), max(0, maxQueued-len(*lane)))
	*lane = append(*lane, entries[:n]...)
	wait.Signal(o.poked)
	return len(entries) - n
}

// next returns what to send now, and how long to wait before the next call; 0: until poked.
func (o *outbox) next(now time.Time) (own, relay []Entry, wait time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()

	room := flushMax
	cut := func(lane *[]Entry) []Entry {
		n := min(room, len(*lane))
		room -= n
		out := slices.Clone((*lane)[:n])
		*lane = slices.Delete(*lane, 0, n)
		return out
	}

	own = cut(&o.own)
	if len(own) > 0 {
		o.repeatLocked(o.urgent(own), 0, now)
	}

	for room > 0 && len(o.again) > 0 && !o.again[0].due.After(now) {
		r := o.again[0]
		o.again = slices.Delete(o.again, 0, 1)
		own = append(own, r.entries...)
		room -= len(r.entries)
		o.repeatLocked(r.entries, r.nth+1, now)
	}

	room = max(0, room)
	relay = cut(&o.relay)

	switch {
	case len(o.own)+len(o.relay) > 0:
		wait = flushPause
	case len(o.again) > 0:
		wait = max(time.Millisecond, o.again[0].due.Sub(now))
	}
	return own, relay, wait
}

// urgent returns the entries that are worth repeating. In a large mesh these are only names: the others
// come in bursts while hosts join, and can wait for an exchange if they are lost.
func (o *outbox) urgent(entries []Entry) []Entry {
	if !o.large.Load() || slices.ContainsFunc(entries, func(e Entry) bool { return e.Kind == KindName }) {
		return entries
	}
	return nil
}

func (o *outbox) repeatLocked(entries []Entry, nth int, now time.Time) {
	if len(entries) == 0 || nth >= len(repeats) || len(o.again)*flushMax >= maxQueued {
		return
	}
	r := repeat{entries: entries, due: now.Add(repeats[nth]), nth: nth}
	i, _ := slices.BinarySearchFunc(o.again, r.due, func(x repeat, t time.Time) int { return x.due.Compare(t) })
	o.again = slices.Insert(o.again, i, r)
}

// waiting is how many entries are in each queue.
func (o *outbox) waiting() (own, relay int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.own), len(o.relay)
}

// broadcast sends this host's own new entries to all live hosts. Some may get lost; exchanges
// repair that.
func (o *outbox) broadcast(entries []Entry) {
	o.count.addN("gossip_left_to_digests", o.put(&o.own, entries))
}

// forward forwards entries of others.
func (o *outbox) forward(entries []Entry) {
	o.count.addN("gossip_left_to_digests", o.put(&o.relay, entries))
}

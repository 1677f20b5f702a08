package userspace

import (
	"testing"
	"time"
)

// drops returns how many packets are dropped if a queue is checked every millisecond.
func drops(b *backlog, from, to time.Duration, long func(time.Duration) bool) (n int) {
	for now := from; now < to; now += time.Millisecond {
		b.recordQueue(now, long(now))
		if b.claimDrop(now) {
			n++
		}
	}
	return n
}

func TestBacklog(t *testing.T) {
	t.Parallel()
	always := func(time.Duration) bool { return true }
	var queue backlog

	if n := drops(&queue, time.Hour, time.Hour+maxBacklogTime, always); n != 0 {
		t.Errorf("%d packets of a short burst are dropped", n)
	}
	if n := drops(&queue, time.Hour+maxBacklogTime, time.Hour+2*maxBacklogTime, always); n != 1 {
		t.Errorf("%d packets are dropped at first, want 1", n)
	}

	few := drops(&queue, time.Hour+2*maxBacklogTime, time.Hour+12*maxBacklogTime, always)
	more := drops(&queue, time.Hour+12*maxBacklogTime, time.Hour+22*maxBacklogTime, always)
	if few < 11 || more <= few {
		t.Errorf("dropped %d and then %d packets from a standing queue", few, more)
	}

	queue = backlog{}
	if n := drops(&queue, time.Hour, 2*time.Hour, func(now time.Duration) bool { return now%(10*time.Millisecond) != 0 }); n != 0 {
		t.Errorf("%d packets are dropped from a queue that is short each 10 ms", n)
	}

	queue = backlog{}
	if n := drops(&queue, time.Hour, time.Hour+3*time.Millisecond, always) + drops(&queue, 2*time.Hour, 2*time.Hour+3*time.Millisecond, always); n != 0 {
		t.Errorf("dropped %d packets because the thread was stalled", n)
	}

	queue = backlog{sampledAt: time.Hour, dropDue: true}
	if queue.claimDrop(time.Hour + time.Second) {
		t.Error("dropped a packet that arrived after the queue had drained")
	}

	queue = backlog{}
	queue.recordQueue(time.Hour, true)
	for now := time.Hour; now < time.Hour+time.Second; now += time.Millisecond {
		queue.skipTime(now)
	}
	queue.recordQueue(time.Hour+time.Second, true)
	if queue.dropDue {
		t.Error("a packet is dropped for the time that others have taken")
	}
}

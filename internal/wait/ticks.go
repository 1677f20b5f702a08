package wait

import (
	"context"
	"sync/atomic"
	"time"
)

// tickUnit is the distance between the instants at which an aligned process wakes. It is the interval of memberlist's
// gossip, which wakes a router that often anyway.
const tickUnit = 200 * time.Millisecond

// tickOrigin is the time from which aligned intervals count. It is nil until AlignTicks is called.
var tickOrigin atomic.Pointer[time.Time]

// AlignTicks makes the periodic loops of this process tick at multiples of their intervals from now, so that they share
// their wake-ups. The origin is on the monotonic clock, so hosts do not tick together, and a step of the clock changes
// nothing.
//
// Only a daemon calls it. In a simulation, one process runs many hosts, which must not tick together either.
func AlignTicks() { tickOrigin.Store(new(time.Now())) }

// MoveTicks moves the origin to a time in the past, so that the loops also share the wake-ups of a library's own
// ticker. It does nothing unless [AlignTicks] has been called.
func MoveTicks(origin time.Time) {
	if tickOrigin.Load() != nil {
		tickOrigin.Store(&origin)
	}
}

// UntilTick returns how long a periodic loop waits for its next tick. That is never longer than interval, so alignment
// delays nothing.
func UntilTick(interval time.Duration) time.Duration {
	// An interval that is no multiple of the unit is that of a short wait, or includes a backoff, which must stay.
	origin := tickOrigin.Load()
	if origin == nil || interval%tickUnit != 0 {
		return interval
	}
	return interval - max(time.Since(*origin), 0)%interval
}

// OffPeak changes a delay by at most 200 ms, so that it ends when an aligned process wakes anyway. It avoids the whole
// seconds, at which the periodic loops run.
func OffPeak(delay time.Duration) time.Duration {
	origin := tickOrigin.Load()
	if origin == nil {
		return delay
	}

	now := time.Since(*origin)
	end := (now + delay).Truncate(tickUnit)
	if end%time.Second == 0 {
		end += tickUnit
	}
	return end - now
}

// Every returns a channel that receives a value at each tick, as given by [UntilTick], until ctx is done. Like a
// [time.Ticker], it keeps at most one tick for a slow receiver.
func Every(ctx context.Context, interval time.Duration) <-chan struct{} {
	ticks := make(chan struct{}, 1)
	var tick func()
	tick = func() {
		if ctx.Err() == nil {
			time.AfterFunc(UntilTick(interval), tick)
			Signal(ticks)
		}
	}
	time.AfterFunc(UntilTick(interval), tick)
	return ticks
}

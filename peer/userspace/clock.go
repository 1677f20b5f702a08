package userspace

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// clock is the device's monotonic time. Unlike Go's, it includes system suspend, during which peers expire their
// sessions.
type clock struct {
	began  time.Time
	asleep time.Duration // time suspended since boot, as last accounted for by wake
	slept  atomic.Int64  // time suspended since began, in nanoseconds
}

func newClock() clock { return clock{began: time.Now().Add(-startTime), asleep: suspended()} }

func (c *clock) now() time.Duration { return time.Since(c.began) + time.Duration(c.slept.Load()) }

// wake adds the time for which the machine was suspended since the last call. One thread calls it.
func (c *clock) wake() {
	all := suspended()
	// The threshold ignores the jitter from reading two clocks one after the other.
	if d := all - c.asleep; d > time.Second {
		c.asleep = all
		c.slept.Add(int64(d))
	}
}

// suspended returns the total time that the machine has spent suspended since boot.
func suspended() time.Duration {
	var boot, running unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC, &running) != nil ||
		unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot) != nil {
		return 0
	}
	return time.Duration(boot.Nano() - running.Nano())
}

package userspace

import (
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

// clock is the device's monotonic time. Unlike Go's, it includes system suspend, during which peers expire their
// sessions.
type clock struct {
	startedAt          time.Time
	suspendedSinceBoot time.Duration // as of the last suspend that was accounted for
	suspendedNanos     atomic.Int64  // time suspended since startedAt
}

func newClock() clock {
	return clock{startedAt: time.Now().Add(-startTime), suspendedSinceBoot: totalSuspended()}
}

func (c *clock) now() time.Duration {
	return time.Since(c.startedAt) + time.Duration(c.suspendedNanos.Load())
}

// accountForSuspend adds the time for which the machine was suspended since the last call. One thread calls it.
func (c *clock) accountForSuspend() {
	all := totalSuspended()
	// The threshold ignores the jitter from reading two clocks one after the other.
	if d := all - c.suspendedSinceBoot; d > time.Second {
		c.suspendedSinceBoot = all
		c.suspendedNanos.Add(int64(d))
	}
}

// totalSuspended returns the total time that the machine has spent suspended since boot.
func totalSuspended() time.Duration {
	var boot, running unix.Timespec
	if unix.ClockGettime(unix.CLOCK_MONOTONIC, &running) != nil ||
		unix.ClockGettime(unix.CLOCK_BOOTTIME, &boot) != nil {
		return 0
	}
	return time.Duration(boot.Nano() - running.Nano())
}

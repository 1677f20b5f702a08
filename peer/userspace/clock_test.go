package userspace

import (
	"testing"
	"time"
)

func TestClockCountsSleep(t *testing.T) {
	c := newClock()
	c.accountForSuspend()
	if d := c.now() - startTime; d < 0 || d > time.Minute {
		t.Errorf("it begins %v late", d)
	}

	// This simulates an hour of system suspend.
	c.suspendedSinceBoot -= time.Hour
	c.accountForSuspend()
	c.accountForSuspend()
	if d := c.now() - startTime; d < time.Hour || d > time.Hour+time.Minute {
		t.Errorf("%v have passed, not an hour", d)
	}
}

// Package walltime handles times that come from the wall clock, which NTP or an operator may step at any moment.
//
// Go measures durations by the monotonic clock only if both times derive from time.Now. Those of the kernel, Docker and
// the state file do not. The functions read no clock: now must be a result of time.Now.
package walltime

import "time"

// Anchor gives a monotonic reading to a past time from the wall clock, so that later steps do not change its age. Call
// it once, when t is first seen. A time in the future becomes now, and zero stays zero.
func Anchor(t, now time.Time) time.Time {
	if t.IsZero() {
		return t
	}
	return now.Add(-max(0, now.Sub(t)))
}

// Rebase returns t as the wall clock would show it after any steps since then, for display. It keeps t's monotonic
// reading, and has no effect without one. It ignores steps of less than a second, so that its result is stable.
func Rebase(t, now time.Time) time.Time {
	rebased := now.Add(-now.Sub(t))
	if t.IsZero() || rebased.Round(0).Sub(t).Abs() < time.Second {
		return t
	}
	return rebased
}

// NotBefore returns now by the wall clock, or the moment after earlier if the clock is behind that. Stored times that
// only order events thus stay in order.
func NotBefore(earlier, now time.Time) time.Time {
	now = now.Round(0)
	if now.Before(earlier) {
		return earlier.Round(0).Add(time.Nanosecond)
	}
	return now
}

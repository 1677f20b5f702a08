package walltime

import (
	"testing"
	"time"
)

// Only a real step separates the two readings of a time. TestClockSteps in package integration makes such steps.

func TestAnchor(t *testing.T) {
	now := time.Now()
	for offset, want := range map[time.Duration]time.Time{
		-time.Minute: now.Add(-time.Minute),
		time.Hour:    now,
	} {
		// The strings include the monotonic reading.
		if got := Anchor(now.Add(offset).Round(0), now); got.String() != want.String() {
			t.Errorf("at %v: got %v, want %v", offset, got, want)
		}
	}
	if got := Anchor(time.Time{}, now); !got.IsZero() {
		t.Errorf("zero became %v", got)
	}
}

func TestRebaseWithoutStep(t *testing.T) {
	for _, at := range []time.Time{{}, time.Unix(1, 0), time.Now().Add(-time.Minute)} {
		if got := Rebase(at, time.Now()); got.String() != at.String() {
			t.Errorf("%v became %v", at, got)
		}
	}
}

func TestNotBefore(t *testing.T) {
	early, late := time.Unix(1, 0), time.Unix(1e9, 0)
	if got := NotBefore(early, late); !got.Equal(late) {
		t.Errorf("with a correct clock: got %v, want %v", got, late)
	}
	if got := NotBefore(late, early); !got.After(late) {
		t.Errorf("after a step back: got %v, want a time after %v", got, late)
	}
}

package overload

import (
	"testing"
	"testing/synctest"
	"time"
)

func TestBackoff(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name  string
		lag   time.Duration
		peers int
		want  time.Duration
	}{
		{"healthy host", 5 * ms, 4096, 0},
		{"small mesh", 60 * ms, 2, 100 * ms},
		{"large mesh", 60 * ms, 100, 5 * time.Second},
		{"larger mesh", 60 * ms, 4096, 5 * time.Second},
		{"limit", 400 * ms, 100, 15 * time.Second},
	} {
		if got := backoff(c.lag, c.peers); got != c.want {
			t.Errorf("%s: backoff is %v, want %v", c.name, got, c.want)
		}
	}
}

func TestDelayScalesTheBackoff(t *testing.T) {
	if d := Redial.For(100); d != 0 {
		t.Errorf("a healthy host adds %v", d)
	}

	processLag.lag = 60 * time.Millisecond // a backoff of 5 s
	defer func() { processLag.lag = 0 }()
	if half, four := Names.For(100), Redial.For(100); half != 2500*time.Millisecond || four != 20*time.Second {
		t.Errorf("the delays are %v and %v, want 2.5s and 20s", half, four)
	}
}

func TestPause(t *testing.T) {
	for _, c := range []struct {
		name            string
		request, urgent bool
		want            time.Duration
	}{
		{"no request", false, true, time.Minute},
		{"ordinary request", true, false, time.Minute},
		{"urgent request", true, true, time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			requests := make(chan struct{}, 1)
			began := time.Now()
			if c.request {
				time.AfterFunc(time.Second, func() { requests <- struct{}{} })
			}

			requested := Pause(t.Context(), time.Minute, requests, func() bool { return c.urgent })
			if took := time.Since(began); took != c.want || requested != c.request {
				t.Errorf("%s: paused for %v, requested %v", c.name, took, requested)
			}
		})
	}
}

func TestLagFollowsTheLoad(t *testing.T) {
	var m lagMeter
	observe := func(n int, late time.Duration) time.Duration {
		for range n {
			m.addSample(late)
		}
		return m.averageLag()
	}

	if lag := observe(1, time.Hour); lag > 70*time.Millisecond {
		t.Errorf("one long pause gives a lag of %v", lag)
	}
	if lag := observe(20, 200*time.Millisecond); lag < 180*time.Millisecond {
		t.Errorf("ten seconds of overload give a lag of %v", lag)
	}
	if lag := observe(30, time.Millisecond); lag > usualLag {
		t.Errorf("the lag is still %v, 15 seconds after the overload", lag)
	}
}

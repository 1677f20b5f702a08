package wait

import (
	"context"
	"errors"
	"iter"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// A reminder reaches a target that is still in use, and does not keep any other in memory.
func TestRemind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		type target struct{ name string }
		reminded := make(chan string, 2)
		record := func(to *target) { reminded <- to.name }

		used := &target{"used"}
		Remind(time.Minute, used, record)
		Remind(time.Second, &target{"abandoned"}, record)
		runtime.GC()

		start := time.Now()
		if name := <-reminded; name != "used" || time.Since(start) != time.Minute {
			t.Errorf("the %s target was reminded after %v; want the used one after a minute", name, time.Since(start))
		}
		runtime.KeepAlive(used)
	})
}

func TestSleep(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
		defer cancel()
		began := time.Now()
		if err := Sleep(ctx, time.Second); err != nil || time.Since(began) != time.Second {
			t.Errorf("Sleep returned %v after %v, want nil after 1s", err, time.Since(began))
		}

		err := Sleep(ctx, time.Hour)
		if !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != 3*time.Second {
			t.Errorf("Sleep returned %v after %v, want the context's error after 3s", err, time.Since(began))
		}
	})
}

func TestPollAndTicks(t *testing.T) {
	for name, c := range map[string]struct {
		loop    func(context.Context, time.Duration) iter.Seq[time.Time]
		timeout time.Duration
		want    []time.Duration
	}{
		"Poll starts immediately":          {Poll, 25, []time.Duration{0, 10, 20}},
		"Ticks waits first":                {Ticks, 25, []time.Duration{10, 20}},
		"Poll runs once if canceled":       {Poll, 0, []time.Duration{0}},
		"Ticks never runs if canceled":     {Ticks, 0, nil},
		"the loop stops when it is broken": {Ticks, 100, []time.Duration{10, 20, 30, 40}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				ctx, cancel := context.WithTimeout(t.Context(), c.timeout)
				defer cancel()

				began := time.Now()
				var got []time.Duration
				for now := range c.loop(ctx, 10) {
					got = append(got, now.Sub(began))
					if len(got) == 4 {
						break
					}
					// The body's duration does not delay the next tick.
					time.Sleep(3 * time.Nanosecond)
				}
				if !slices.Equal(got, c.want) {
					t.Errorf("yielded at %v, want %v", got, c.want)
				}
			})
		})
	}
}

func TestBackoff(t *testing.T) {
	b := Backoff{First: 2, Max: 11}
	got := []time.Duration{b.Next(), b.Next(), b.Next(), b.Next(), b.Next()}
	b.Reset()
	got = append(got, b.Next(), b.Next())
	if want := []time.Duration{2, 4, 8, 11, 11, 2, 4}; !slices.Equal(got, want) {
		t.Errorf("the delays are %v, want %v", got, want)
	}
}

func TestSignalsMerge(t *testing.T) {
	c := make(chan struct{}, 1)
	Signal(c)
	Signal(c)
	if len(c) != 1 {
		t.Errorf("%d signals are pending, want 1", len(c))
	}
}

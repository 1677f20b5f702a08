package wait

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestEvery(t *testing.T) {
	const ms = time.Millisecond
	move := func() { MoveTicks(time.Now().Add(-200 * ms)) }

	// Each ticker starts 300 ms after the setup.
	for _, c := range []struct {
		name     string
		setup    func()
		interval time.Duration
		want     []time.Duration
	}{
		{"not aligned", func() {}, time.Second, []time.Duration{1300 * ms, 2300 * ms}},
		{"aligned", AlignTicks, time.Second, []time.Duration{1000 * ms, 2000 * ms}},
		{"longer interval", AlignTicks, 5 * time.Second, []time.Duration{5000 * ms, 10000 * ms}},
		{"extended by a backoff", AlignTicks, 1100 * ms, []time.Duration{1400 * ms, 2500 * ms}},
		{"moved", func() { AlignTicks(); move() }, time.Second, []time.Duration{800 * ms, 1800 * ms}},
		{"moved, but not aligned", move, time.Second, []time.Duration{1300 * ms, 2300 * ms}},
	} {
		synctest.Test(t, func(t *testing.T) {
			defer tickOrigin.Store(nil)
			ctx, cancel := context.WithCancel(t.Context())
			began := time.Now()
			c.setup()
			time.Sleep(300 * ms)

			ticks := Every(ctx, c.interval)
			var got []time.Duration
			for range c.want {
				<-ticks
				got = append(got, time.Since(began))
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("%s: ticks at %v, want %v", c.name, got, c.want)
			}

			cancel()
			time.Sleep(time.Minute)
			if len(ticks) > 0 {
				t.Errorf("%s: a tick has followed the cancellation", c.name)
			}
		})
	}
}

// A loop that waits half a second each time wakes twice a second, and never together with the other loops.
func TestOffPeak(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const ms = time.Millisecond
		if got := OffPeak(500 * ms); got != 500*ms {
			t.Errorf("without alignment: got %v, want the delay unchanged", got)
		}

		AlignTicks()
		defer tickOrigin.Store(nil)
		began := time.Now()
		for _, want := range []time.Duration{400 * ms, 800 * ms, 1200 * ms, 1600 * ms, 2200 * ms, 2600 * ms} {
			time.Sleep(OffPeak(500 * ms))
			if got := time.Since(began); got != want {
				t.Errorf("woke after %v, want %v", got, want)
			}
		}
	})
}

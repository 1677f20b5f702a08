package wait

import (
	"context"
	"iter"
	"time"
	"weak"
)

// Sleep waits for d. If ctx is done first, it returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-ctx.Done():
		return ctx.Err()
	case <-time.After(d):
		return nil
	}
}

// Remind calls do with target after d, like [time.AfterFunc], unless target has been garbage collected by then. An
// ordinary timer would keep target in memory with all that it refers to, such as a whole router that has exited.
func Remind[T any](d time.Duration, target *T, do func(*T)) {
	pointer := weak.Make(target)
	time.AfterFunc(d, func() {
		if alive := pointer.Value(); alive != nil {
			do(alive)
		}
	})
}

// Poll yields the time immediately, even if ctx is already done, and then once per interval until ctx is done. Its
// ticks are those of [Every], so it skips the ones that a slow loop body has missed.
func Poll(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return ticks(ctx, interval, true)
}

// Ticks is like [Poll], but yields for the first time at the first tick.
func Ticks(ctx context.Context, interval time.Duration) iter.Seq[time.Time] {
	return ticks(ctx, interval, false)
}

// ticks implements Poll and Ticks. If immediately is set, it yields once before the first tick.
func ticks(ctx context.Context, interval time.Duration, immediately bool) iter.Seq[time.Time] {
	return func(yield func(time.Time) bool) {
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		tick := Every(ctx, interval)

		if immediately && !yield(time.Now()) {
			return
		}
		for {
			select {
			case <-ctx.Done():
				return
			case <-tick:
				if !yield(time.Now()) {
					return
				}
			}
		}
	}
}

// Backoff is a retry delay that starts at First and doubles up to Max. It is not safe for concurrent use.
type Backoff struct {
	First, Max time.Duration
	lastDelay  time.Duration
}

// Next returns the delay before the next attempt.
func (b *Backoff) Next() time.Duration {
	b.lastDelay = max(b.First, min(2*b.lastDelay, b.Max))
	return b.lastDelay
}

// Sleep waits for the next delay. If ctx is done first, it returns ctx.Err().
func (b *Backoff) Sleep(ctx context.Context) error { return Sleep(ctx, b.Next()) }

// Reset starts again from First.
func (b *Backoff) Reset() { b.lastDelay = 0 }

package wait

import (
	"context"
	"sync"
	"time"
)

// Broadcast wakes all waiting goroutines. The zero value is ready to use.
type Broadcast struct {
	mu   sync.Mutex // guards c
	next chan struct{}
}

// Next returns a channel that the next call to Wake closes.
func (b *Broadcast) Next() <-chan struct{} {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next == nil {
		b.next = make(chan struct{})
	}
	return b.next
}

// Wake wakes all current waiters.
func (b *Broadcast) Wake() {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.next != nil {
		close(b.next)
		b.next = nil
	}
}

// Until checks the condition immediately, after every Wake and every second, until it holds or ctx is done.
func (b *Broadcast) Until(ctx context.Context, try func() (done bool)) error {
	for ctx.Err() == nil {
		// The channel is taken before the check, so that a Wake during the check is not lost.
		again := b.Next()
		if try() {
			return nil
		}
		select {
		case <-ctx.Done():
		case <-again:
		case <-time.After(UntilTick(time.Second)):
		}
	}
	return context.Cause(ctx)
}

// Package wait provides cancelable ways to wait: sleeps, polling loops, retry backoff, wake-up signals and a per-key
// lock. It starts no goroutines.
package wait

import (
	"context"
	"sync"
)

// Keyed is a set of locks, one per key. The zero value is ready to use.
type Keyed struct {
	mu       sync.Mutex // guards the fields below
	held     map[string]chan struct{}
	onUnlock map[string]func() // see WhenFree
}

// Lock acquires the key's lock, or fails when ctx is done.
func (k *Keyed) Lock(ctx context.Context, key string) (unlock func(), err error) {
	for {
		unlock, busy := k.tryLock(key)
		if busy == nil {
			return unlock, nil
		}
		select {
		case <-busy:
		case <-ctx.Done():
			return nil, context.Cause(ctx)
		}
	}
}

// Try acquires the key's lock if it is free.
func (k *Keyed) Try(key string) (unlock func(), ok bool) {
	unlock, busy := k.tryLock(key)
	return unlock, busy == nil
}

// tryLock acquires the key's lock, or returns a channel that is closed when the lock is free.
func (k *Keyed) tryLock(key string) (unlock func(), busy <-chan struct{}) {
	k.mu.Lock()
	defer k.mu.Unlock()

	if other, ok := k.held[key]; ok {
		return nil, other
	}

	if k.held == nil {
		k.held = map[string]chan struct{}{}
	}

	// A held key has a channel, which is closed on unlock to wake the waiters.
	released := make(chan struct{})
	k.held[key] = released

	// The callback of WhenFree runs last and without mu, so that it may lock the key again.
	return func() {
		k.mu.Lock()
		onUnlock := k.onUnlock[key]
		delete(k.held, key)
		delete(k.onUnlock, key)
		k.mu.Unlock()

		close(released)
		if onUnlock != nil {
			onUnlock()
		}
	}, nil
}

// WhenFree calls f once the key is unlocked. A later call for the same key replaces f.
func (k *Keyed) WhenFree(key string, f func()) {
	k.mu.Lock()
	_, busy := k.held[key]
	if busy {
		if k.onUnlock == nil {
			k.onUnlock = map[string]func(){}
		}
		k.onUnlock[key] = f
	}
	k.mu.Unlock()

	if !busy {
		f()
	}
}

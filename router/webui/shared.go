package webui

import (
	"sync"
	"time"
)

// maxSharedCalls limits the results that are kept, because any local user can ask for the links of made-up hosts. It
// is the maximum number of hosts in a mesh.
const maxSharedCalls = 4096

// sharedCalls lets all pages share the calls to other hosts, so that those hosts do the same work for any number of
// pages. It makes no call unless a page asks for one.
type sharedCalls[T any] struct {
	fetch    func(key string) T // must limit its own duration, because it outlives a page that is closed
	interval time.Duration      // the minimum time between the starts of two calls with one key

	mu    sync.Mutex
	calls map[string]*call[T]
}

// call is one run of sharedCalls.fetch.
type call[T any] struct {
	done    chan struct{} // closed once the other fields are set
	result  T             // must not be modified
	endedAt time.Time
}

func shareCalls[T any](interval time.Duration, fetch func(key string) T) *sharedCalls[T] {
	return &sharedCalls[T]{fetch: fetch, interval: interval, calls: map[string]*call[T]{}}
}

// join returns the running or recent call for a key, or else starts one. It returns nil if there are too many.
func (s *sharedCalls[T]) join(key string) *call[T] {
	s.mu.Lock()
	defer s.mu.Unlock()
	if c := s.calls[key]; c != nil || len(s.calls) >= maxSharedCalls {
		return c
	}

	c := &call[T]{done: make(chan struct{})}
	s.calls[key] = c
	go func() {
		c.result, c.endedAt = s.fetch(key), time.Now()
		close(c.done)
	}()

	time.AfterFunc(s.interval, func() {
		<-c.done
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.calls, key)
	})
	return c
}

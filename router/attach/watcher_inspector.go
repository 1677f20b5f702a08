package attach

import "sync"

// maxInspections limits the number of concurrent inspections.
const maxInspections = 64

// inspector runs inspections concurrently, at most one per container. Wait waits for all of them.
type inspector struct {
	sync.WaitGroup
	mu     sync.Mutex      // guards the fields below
	active map[string]bool // keys being inspected; true if another inspection is due
	slots  chan struct{}   // semaphore
}

// schedule calls inspect on a new goroutine. If a call for the same key is in progress, that one is repeated
// afterwards instead.
func (l *inspector) schedule(key string, inspect func()) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.active == nil {
		l.active, l.slots = map[string]bool{}, make(chan struct{}, maxInspections)
	}
	if _, running := l.active[key]; running {
		l.active[key] = true
		return
	}

	l.active[key] = false
	l.Go(func() {
		l.slots <- struct{}{}
		defer func() { <-l.slots }()
		for again := true; again; again = l.mustRepeat(key) {
			inspect()
		}
	})
}

// mustRepeat reports whether the container must be inspected again.
func (l *inspector) mustRepeat(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.active[key] {
		l.active[key] = false
		return true
	}
	delete(l.active, key)
	return false
}

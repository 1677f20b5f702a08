package attach

import "sync"

// maxInspections limits the number of concurrent inspections.
const maxInspections = 64

// inspector runs inspections concurrently, at most one per container. Wait waits for all of them.
type inspector struct {
	sync.WaitGroup
	mu    sync.Mutex      // guards the fields below
	looks map[string]bool // keys being inspected; true if another inspection is due
	slots chan struct{}   // semaphore
}

// soon calls inspect on a new goroutine. If a call for the same key is in progress, that one is repeated
// afterwards instead.
func (l *inspector) soon(key string, inspect func()) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.looks == nil {
		l.looks, l.slots = map[string]bool{}, make(chan struct{}, maxInspections)
	}
	if _, running := l.looks[key]; running {
		l.looks[key] = true
		return
	}

	l.looks[key] = false
	l.Go(func() {
		l.slots <- struct{}{}
		defer func() { <-l.slots }()
		for again := true; again; again = l.another(key) {
			inspect()
		}
	})
}

// another reports whether the container must be inspected again.
func (l *inspector) another(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.looks[key] {
		l.looks[key] = false
		return true
	}
	delete(l.looks, key)
	return false
}

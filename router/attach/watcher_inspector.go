package attach

import "sync"

// maxInspections limits the number of concurrent inspections.
const maxInspections = 64

// inspector runs inspections concurrently, at most one per container. Wait waits for all of them.
type inspector struct {
	sync.WaitGroup
	mu        sync.Mutex      // guards the fields below
	repeatDue map[string]bool // keys being inspected; true if another inspection is due
	slots     chan struct{}   // semaphore
}

// schedule calls inspect on a new goroutine. If a call for the same key is in progress, that one is repeated
// afterwards instead.
func (l *inspector) schedule(key string, inspect func()) {
	l.mu.Lock()
	defer l.mu.Unlock()

	if l.repeatDue == nil {
		l.repeatDue, l.slots = map[string]bool{}, make(chan struct{}, maxInspections)
	}

	// The call in progress may already have read the container's state, so it must run once more.
	if _, running := l.repeatDue[key]; running {
		l.repeatDue[key] = true
		return
	}

	l.repeatDue[key] = false
	l.Go(func() {
		l.slots <- struct{}{}
		defer func() { <-l.slots }()
		for again := true; again; again = l.takeRepeat(key) {
			inspect()
		}
	})
}

func (l *inspector) takeRepeat(key string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.repeatDue[key] {
		l.repeatDue[key] = false
		return true
	}
	delete(l.repeatDue, key)
	return false
}

func (l *inspector) isIdle() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.repeatDue) == 0
}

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
func (in *inspector) schedule(key string, inspect func()) {
	in.mu.Lock()
	defer in.mu.Unlock()

	if in.repeatDue == nil {
		in.repeatDue, in.slots = map[string]bool{}, make(chan struct{}, maxInspections)
	}

	// The call in progress may already have read the container's state, so it must run once more.
	if _, running := in.repeatDue[key]; running {
		in.repeatDue[key] = true
		return
	}

	in.repeatDue[key] = false
	in.Go(func() {
		in.slots <- struct{}{}
		defer func() { <-in.slots }()
		for again := true; again; again = in.takeRepeat(key) {
			inspect()
		}
	})
}

func (in *inspector) takeRepeat(key string) bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	if in.repeatDue[key] {
		in.repeatDue[key] = false
		return true
	}
	delete(in.repeatDue, key)
	return false
}

func (in *inspector) isIdle() bool {
	in.mu.Lock()
	defer in.mu.Unlock()
	return len(in.repeatDue) == 0
}

package forwarder

import (
	"context"
	"errors"
	"maps"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"weft/internal/wait"
)

const (
	// startupTime is how long a replica may take to listen, and so the longest that a client waits for one.
	startupTime = 30 * time.Second
	// crashLoopTime is how soon a replica must start again to count as crashing. Docker's longest pause is a minute.
	crashLoopTime = 5 * time.Minute
)

// startupWindow knows whether a published TCP port has a replica that may not listen yet. No host announces when its
// containers have started, so a replica's age counts from when it appears among the port's replicas. All replicas are
// therefore new to a new port, and to a new forwarder.
type startupWindow struct {
	mu          sync.Mutex           // guards the fields below
	replicas    []string             // the latest [BackendList.Replicas]
	lastStart   map[string]time.Time // by replica, for crashLoopTime
	lastSuccess time.Time            // of a connection to any replica
	end         time.Time
}

// setReplicas opens the window for each replica that has started, unless it is in a crash loop: it has started recently
// too, and the port has served no client since.
func (w *startupWindow) setReplicas(replicas []string) {
	w.mu.Lock()
	defer w.mu.Unlock()

	now := time.Now()
	maps.DeleteFunc(w.lastStart, func(_ string, at time.Time) bool { return now.Sub(at) > crashLoopTime })
	for _, id := range replicas {
		if slices.Contains(w.replicas, id) {
			continue
		}
		if isCrashing := w.lastStart[id].After(w.lastSuccess); !isCrashing {
			w.end = now.Add(startupTime)
		}
		w.lastStart[id] = now
	}
	w.replicas = replicas
}

// dial calls connect, and repeats it after a refusal for as long as the window is open, but at most for startupTime.
// The client was accepted, and takes what it has sent for delivered, so a reset would lose that data unnoticed.
func (w *startupWindow) dial(ctx context.Context, connect func() (net.Conn, error)) (net.Conn, error) {
	giveUp := time.Now().Add(startupTime)
	refused := false
	for pause := 50 * time.Millisecond; ; pause = min(2*pause, time.Second) {
		conn, err := connect()
		// After a refusal, other errors count too, because the replica is briefly gone if it restarts.
		refused = refused || errors.Is(err, syscall.ECONNREFUSED)

		now := time.Now()
		w.mu.Lock()
		if err == nil {
			w.lastSuccess = now
		}
		mayWait := now.Before(w.end) && now.Before(giveUp)
		w.mu.Unlock()

		if err == nil || !refused || !mayWait || wait.Sleep(ctx, pause) != nil {
			return conn, err
		}
	}
}

package dns

import (
	"context"
	"sync/atomic"
	"time"

	"weft/internal/wait"
)

// The sockets outlive a router, so a query that this server has not read gets its answer from the next one. The server
// therefore reads nothing until it can answer correctly, and stops reading before it exits.

const (
	// drainTimeout is how long a gate waits for pending queries. It is short, because new ones are queued meanwhile.
	drainTimeout = 750 * time.Millisecond
	// catchUpTime is how long after Resume a client may exceed its limits because its queries have piled up.
	catchUpTime = time.Second
)

// gate decides when some of the server's sockets are read.
type gate struct {
	opened  chan struct{} // shared by both gates
	closed  context.Context
	close   context.CancelFunc
	readers atomic.Int32
}

func newGate(opened chan struct{}) *gate {
	g := &gate{opened: opened}
	g.closed, g.close = context.WithCancel(context.Background())
	return g
}

// serve runs a socket's read loop once the gate is open. To close the gate, it interrupts the loop through setDeadline,
// which must then finish its pending queries and return. That is no failure, so serve then waits for ctx.
func (g *gate) serve(ctx context.Context, setDeadline func(time.Time) error, loop func() error) (err error) {
	select {
	case <-g.opened:
	case <-ctx.Done():
		return nil
	}

	g.readers.Add(1)
	if g.closed.Err() == nil {
		// The call fails only if the socket is closed.
		defer context.AfterFunc(g.closed, func() { _ = setDeadline(time.Unix(1, 0)) })()
		err = loop()
	}
	g.readers.Add(-1)

	if g.closed.Err() != nil {
		<-ctx.Done()
	}
	return err
}

// drain closes the gate, and waits for the pending queries.
func (g *gate) drain() {
	g.close()

	ctx, cancel := context.WithTimeout(context.Background(), drainTimeout)
	defer cancel()
	for range wait.Poll(ctx, time.Millisecond) {
		if g.readers.Load() == 0 {
			return
		}
	}
}

// Resume makes a server with [Options.Paused] begin to read queries. Call it only once.
func (s *Server) Resume() {
	s.catchingUp.Store(true)
	time.AfterFunc(catchUpTime, func() { s.catchingUp.Store(false) })
	close(s.listenerGate.opened)
}

// Drain stops reading queries for good, and waits up to 1.5 s until those that were read are answered. The sockets stay
// open.
func (s *Server) Drain() {
	// The interceptions come first, because Docker's resolver may forward their queries to this server's listeners.
	s.interceptionGate.drain()
	s.listenerGate.drain()
}

// awaitRoom is for a client that has reached a limit. While the server catches up, it pauses and reports that the
// caller should try again.
func (s *Server) awaitRoom() (retry bool) {
	if !s.catchingUp.Load() {
		return false
	}
	time.Sleep(time.Millisecond)
	return true
}

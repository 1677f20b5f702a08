package mesh

import (
	"math/rand/v2"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

// A join costs both hosts work in proportion to the size of the mesh, and one successful join brings all
// of the other host's gossip. The rules here keep hosts from joining each other pairwise, which would
// overload a large mesh just when it is slow.

const (
	// minWindow is how many joins may be connected before no further host is dialled, and how many
	// hosts are dialled per redialTick while some accept connections.
	minWindow = 2
	// Beyond smallMesh hosts, each one adds up to dialSpread to the delay before a dial.
	smallMesh  = 8
	dialSpread = 500 * time.Millisecond
	maxSpread  = 30 * time.Second
)

// dialWindow limits the dials that start per redialTick. It doubles while no host accepts a connection,
// so that dead hosts do not hide a live one for long. Only the dialler's goroutine calls startInterval and takeDial.
type dialWindow struct {
	openJoins    atomic.Int32 // outgoing connections for joins
	anyConnected atomic.Bool  // one was opened since the last tick

	extraDials int // the window beyond minWindow
	usedDials  int
}

// trackConn counts an outgoing connection for a join until the returned connection is closed.
func (w *dialWindow) trackConn(c net.Conn) net.Conn {
	w.anyConnected.Store(true)
	w.openJoins.Add(1)
	return &countedConn{c, sync.OnceFunc(func() { w.openJoins.Add(-1) })}
}

type countedConn struct {
	net.Conn
	release func()
}

func (c *countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// startInterval resets the window if a host has accepted a connection, and otherwise doubles it if it was used up.
func (w *dialWindow) startInterval() {
	if w.anyConnected.Swap(false) {
		w.extraDials = 0
	} else if w.usedDials == minWindow+w.extraDials {
		w.extraDials = min(2*w.usedDials, maxHostDials) - minWindow
	}
	w.usedDials = 0
}

// isBusy reports whether enough joins are in progress. The slower they are, the fewer start.
func (w *dialWindow) isBusy() bool { return w.openJoins.Load() >= minWindow }

// takeDial counts a dial against the window, and reports whether it may start now.
func (w *dialWindow) takeDial() bool {
	if w.usedDials == minWindow+w.extraDials || w.isBusy() {
		return false
	}
	w.usedDials++
	return true
}

// dialDelay returns a random delay before dialling a host in a mesh of n hosts. All of them learn of a
// new or lost host at the same moment, and gossip usually makes the dial unnecessary.
func dialDelay(n int) time.Duration {
	spread := min(time.Duration(max(0, n-smallMesh))*dialSpread, maxSpread)
	return spread/2 + rand.N(1+spread/2)
}

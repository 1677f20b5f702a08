package mesh

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"weft/mesh/session"
	"weft/peer"
)

// connTracker tracks connections and pending dials so that they can be aborted while their users wait for a reply.
type connTracker struct {
	mu   sync.Mutex // guards open
	open map[*trackedConn]bool
}

// trackedConn is a connection, or a dial in progress, that its connTracker can abort.
type trackedConn struct {
	net.Conn          // nil: still dialling
	dialName   string // given to dial
	cancelDial func()
	cancelled  bool // cancelDial was called; the dial may have succeeded just before
	tracker    *connTracker
	peerID     peer.ID // the remote host; zero: not known yet
}

func newConnTracker() *connTracker { return &connTracker{open: make(map[*trackedConn]bool)} }

// dial connects to an address. name lets closeMatching find the connection, and may be empty.
func (ct *connTracker) dial(
	ctx context.Context,
	network SocketFactory,
	to netip.AddrPort,
	name string,
) (*trackedConn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	// Register the dial before it starts, so that closeMatching can cancel it.
	tracked := &trackedConn{dialName: name, cancelDial: cancel, tracker: ct}
	ct.mu.Lock()
	ct.open[tracked] = true
	ct.mu.Unlock()

	raw, err := network.Dial(ctx, to)

	ct.mu.Lock()
	defer ct.mu.Unlock()
	// closeMatching may have come just after the dial succeeded, when cancelling had no effect any more.
	if err == nil && tracked.cancelled {
		_ = raw.Close()
		err = context.Canceled
	}
	if err != nil {
		delete(ct.open, tracked)
		return nil, err
	}
	tracked.Conn = raw
	return tracked, nil
}

// trackAccepted adds a connection that another host has opened.
func (ct *connTracker) trackAccepted(raw net.Conn) *trackedConn {
	c := &trackedConn{Conn: raw, tracker: ct}
	ct.mu.Lock()
	defer ct.mu.Unlock()
	ct.open[c] = true
	return c
}

// setPeer records which host is at the other end, so that its eviction closes the connection.
func (c *trackedConn) setPeer(id peer.ID) {
	c.tracker.mu.Lock()
	defer c.tracker.mu.Unlock()
	c.peerID = id
}

// Close may be called more than once.
func (c *trackedConn) Close() error {
	c.tracker.mu.Lock()
	delete(c.tracker.open, c)
	c.tracker.mu.Unlock()
	return c.Conn.Close()
}

// closeMatching closes the connections and cancels the dials for which matches returns true.
func (ct *connTracker) closeMatching(matches func(*trackedConn) bool) {
	ct.mu.Lock()
	defer ct.mu.Unlock()

	for c := range ct.open {
		switch {
		case !matches(c):
		case c.Conn == nil:
			c.cancelled = true
			c.cancelDial()
		default:
			_ = c.Conn.Close()
		}
	}
}

// closeFromLostAddrs closes connections from an address that this host has lost, and cancels dials that may use one.
// They would stall without an error and block syncs with the same peer. Gaining an address closes nothing.
func (ct *connTracker) closeFromLostAddrs(before, now []netip.AddrPort) {
	lost := make(map[netip.Addr]bool)
	for _, e := range before {
		lost[e.Addr()] = true
	}
	for _, e := range now {
		delete(lost, e.Addr())
	}

	if len(lost) > 0 {
		ct.closeMatching(func(c *trackedConn) bool {
			return c.Conn == nil || lost[session.AddrPortOf(c.LocalAddr()).Addr()]
		})
	}
}

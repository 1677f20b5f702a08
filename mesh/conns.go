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

type trackedConn struct {
	net.Conn          // nil: still dialling
	dialName   string // given to dial
	cancelDial func()
	cancelled  bool // cancelDial was called; the dial may have succeeded just before
	tracker    *connTracker
	peerID     peer.ID // the remote host; zero: not known yet
}

func newConnTracker() *connTracker { return &connTracker{open: make(map[*trackedConn]bool)} }

func (o *connTracker) dial(ctx context.Context, by Network, to netip.AddrPort, name string) (*trackedConn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	tracked := &trackedConn{dialName: name, cancelDial: cancel, tracker: o}
	o.mu.Lock()
	o.open[tracked] = true
	o.mu.Unlock()

	made, err := by.Dial(ctx, to)

	o.mu.Lock()
	defer o.mu.Unlock()
	if err == nil && tracked.cancelled {
		_ = made.Close()
		err = context.Canceled
	}
	if err != nil {
		delete(o.open, tracked)
		return nil, err
	}
	tracked.Conn = made
	return tracked, nil
}

// trackAccepted adds a connection that another host has opened.
func (o *connTracker) trackAccepted(made net.Conn) *trackedConn {
	c := &trackedConn{Conn: made, tracker: o}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open[c] = true
	return c
}

// setPeer notes which host is at the other end.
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

// closeMatching closes the connections and cancels the dials that match which.
func (o *connTracker) closeMatching(which func(*trackedConn) bool) {
	o.mu.Lock()
	defer o.mu.Unlock()

	for c := range o.open {
		switch {
		case !which(c):
		case c.Conn == nil:
			c.cancelled = true
			c.cancelDial()
		default:
			_ = c.Conn.Close()
		}
	}
}

// closeFromLostAddrs closes connections from an address that this host has lost, and cancels dials that may use one. They
// would stall without an error and block syncs with the same peer. Gaining an address closes nothing.
func (o *connTracker) closeFromLostAddrs(before, now []netip.AddrPort) {
	lost := make(map[netip.Addr]bool)
	for _, e := range before {
		lost[e.Addr()] = true
	}
	for _, e := range now {
		delete(lost, e.Addr())
	}

	if len(lost) > 0 {
		o.closeMatching(func(c *trackedConn) bool { return c.Conn == nil || lost[session.AddrPortOf(c.LocalAddr()).Addr()] })
	}
}

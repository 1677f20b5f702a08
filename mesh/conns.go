package mesh

import (
	"context"
	"net"
	"net/netip"
	"sync"

	"weft/mesh/session"
	"weft/peer"
)

// conns tracks connections and pending dials so that they can be aborted while their users wait for a reply.
type conns struct {
	mu   sync.Mutex // guards open
	open map[*conn]bool
}

type conn struct {
	net.Conn          // nil: still dialling
	name       string // given to dial
	cancelDial func()
	cancelled  bool // cancelDial was called; the dial may have succeeded just before
	of         *conns
	host       peer.ID // the remote host; zero: not known yet
}

func newConns() *conns { return &conns{open: make(map[*conn]bool)} }

func (o *conns) dial(ctx context.Context, by Network, to netip.AddrPort, name string) (*conn, error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	tracked := &conn{name: name, cancelDial: cancel, of: o}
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

// accepted adds a connection that another host has opened.
func (o *conns) accepted(made net.Conn) *conn {
	c := &conn{Conn: made, of: o}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.open[c] = true
	return c
}

// setHost notes which host is at the other end.
func (c *conn) setHost(id peer.ID) {
	c.of.mu.Lock()
	defer c.of.mu.Unlock()
	c.host = id
}

// Close may be called more than once.
func (c *conn) Close() error {
	c.of.mu.Lock()
	delete(c.of.open, c)
	c.of.mu.Unlock()
	return c.Conn.Close()
}

// end closes the connections and cancels the dials that match which.
func (o *conns) end(which func(*conn) bool) {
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

// moved closes connections from an address that this host has lost, and cancels dials that may use one. They
// would stall without an error and block syncs with the same peer. Gaining an address closes nothing.
func (o *conns) moved(before, now []netip.AddrPort) {
	lost := make(map[netip.Addr]bool)
	for _, e := range before {
		lost[e.Addr()] = true
	}
	for _, e := range now {
		delete(lost, e.Addr())
	}

	if len(lost) > 0 {
		o.end(func(c *conn) bool { return c.Conn == nil || lost[session.AddrPortOf(c.LocalAddr()).Addr()] })
	}
}

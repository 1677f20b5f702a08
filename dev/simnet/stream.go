package simnet

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

const (
	streamWindow = 256 << 10 // unread or unacknowledged bytes at which a writer blocks
	backlog      = 64        // connections that wait for Accept
)

// Listen accepts streams at addr. An unspecified address means all of the host's addresses.
func (h *Host) Listen(_ context.Context, addr netip.AddrPort) (net.Listener, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	if addr.Port() == 0 {
		addr = netip.AddrPortFrom(addr.Addr(), h.net.portLocked())
	}
	if h.streams[addr] != nil {
		return nil, &net.OpError{Op: "listen", Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: syscall.EADDRINUSE}
	}

	l := &listener{host: h, addr: addr, queue: make(chan *conn, backlog), done: make(chan struct{})}
	h.streams[addr] = l
	return l, nil
}

type listener struct {
	host  *Host
	addr  netip.AddrPort
	queue chan *conn
	once  sync.Once
	done  chan struct{}
}

func (l *listener) Addr() net.Addr { return net.TCPAddrFromAddrPort(l.addr) }

func (l *listener) Accept() (net.Conn, error) {
	select {
	case c := <-l.queue:
		return c, nil
	case <-l.done:
		return nil, &net.OpError{Op: "accept", Net: "tcp", Addr: l.Addr(), Err: net.ErrClosed}
	}
}

func (l *listener) Close() error {
	l.once.Do(func() {
		l.host.net.mu.Lock()
		if l.host.streams[l.addr] == l {
			delete(l.host.streams, l.addr)
		}
		l.host.net.mu.Unlock()

		close(l.done)
		for {
			select {
			case c := <-l.queue:
				c.abort()
			default:
				return
			}
		}
	})
	return nil
}

// listenerLocked returns the listener for addr, or nil.
func (h *Host) listenerLocked(addr netip.AddrPort) *listener {
	if l := h.streams[addr]; l != nil {
		return l
	}
	for _, any := range []netip.Addr{netip.IPv6Unspecified(), netip.IPv4Unspecified()} {
		if l := h.streams[netip.AddrPortFrom(any, addr.Port())]; l != nil {
			return l
		}
	}
	return nil
}

// Dial opens a stream to addr. If no host responds, it fails when ctx is done or after 2 minutes. A live host
// without a listener refuses the connection.
func (h *Host) Dial(ctx context.Context, addr netip.AddrPort) (net.Conn, error) {
	fail := func(err error) error {
		return &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(addr), Err: err}
	}

	h.net.mu.Lock()
	src, err := h.sourceLocked(addr.Addr())
	local := netip.AddrPortFrom(src, h.net.portLocked())
	h.net.mu.Unlock()
	if err != nil {
		return nil, fail(syscall.ENETUNREACH)
	}

	ctx, cancel := context.WithTimeout(ctx, 2*time.Minute)
	defer cancel()
	syn := burst{packets: 1, stream: true}
	for tries := 0; ; tries++ {
		forward := h.net.pass(h, src, addr.Addr(), syn)
		ok := forward.lost == 0
		wait := min(synRetransmit<<tries, maxRetransmit)
		if ok {
			forward.to.deliver(forward.delay, func() { forward.to.noteReceived(src) })
			back := h.net.pass(forward.to, addr.Addr(), src, syn)
			if ok = back.lost == 0; ok {
				wait = max(forward.delay, forward.to.pauseLeft()) + back.delay
			}
		}

		if wait > 0 {
			t := time.NewTimer(wait)
			select {
			case <-t.C:
			case <-ctx.Done():
				t.Stop()
				if errors.Is(ctx.Err(), context.DeadlineExceeded) {
					return nil, fail(os.ErrDeadlineExceeded)
				}
				return nil, fail(ctx.Err())
			}
		}
		if !ok {
			continue
		}

		c, err := h.connect(forward.to, local, addr)
		if err != nil {
			return nil, fail(err)
		}
		return c, nil
	}
}

func (h *Host) connect(to *Host, local, addr netip.AddrPort) (net.Conn, error) {
	h.net.mu.Lock()
	defer h.net.mu.Unlock()

	h.heard[addr.Addr()] = time.Now()
	l := to.listenerLocked(addr)
	if l == nil {
		return nil, syscall.ECONNREFUSED
	}

	out, in := newHalf(), newHalf()
	client := &conn{host: h, local: local, remote: addr, in: in, out: out}
	server := &conn{host: to, local: addr, remote: local, in: out, out: in}
	client.peer, server.peer = server, client
	select {
	case l.queue <- server:
	default:
		return nil, syscall.ECONNREFUSED
	}

	h.conns[client] = struct{}{}
	to.conns[server] = struct{}{}
	return client, nil
}

// conn is one end of a stream.
type conn struct {
	host          *Host
	peer          *conn
	local, remote netip.AddrPort
	in, out       *half
}

func (c *conn) LocalAddr() net.Addr  { return net.TCPAddrFromAddrPort(c.local) }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.remote) }

// RTT returns the round-trip time of the path without jitter, as TCP would measure it.
func (c *conn) RTT() time.Duration {
	if c.host == c.peer.host {
		return 0
	}

	n := c.host.net
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.linkLocked(c.host, c.peer.host).Delay + n.linkLocked(c.peer.host, c.host).Delay
}

func (c *conn) Read(b []byte) (int, error) {
	n, err := c.in.read(b)
	if err != nil && err != io.EOF {
		err = &net.OpError{Op: "read", Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
	}
	return n, err
}

func (c *conn) Write(b []byte) (int, error) {
	n, err := c.out.write(b, func(p []byte) { c.send(&segment{data: p}) })
	if err != nil {
		err = &net.OpError{Op: "write", Net: "tcp", Source: c.LocalAddr(), Addr: c.RemoteAddr(), Err: err}
	}
	return n, err
}

// segment is data or a FIN in flight. It may span several packets.
type segment struct {
	data     []byte
	fin      bool
	end      int  // the stream offset after this segment
	received bool // all its packets have arrived; guarded by the half's mu
}

// send queues and transmits a segment. Segments are delivered in order, whatever their random delays.
func (c *conn) send(s *segment) {
	c.out.enqueue(s)
	c.transmit(s, burst{packets: max(1, (len(s.data)+segmentSize-1)/segmentSize), bytes: len(s.data), stream: true}, 0)
}

// pass sends a burst to the other end. It is lost if the remote address has moved to a different host.
func (c *conn) pass(p burst) delivery {
	d := c.host.net.pass(c.host, c.local.Addr(), c.remote.Addr(), p)
	if d.to != c.peer.host {
		d.open, d.lost = false, p.packets
	}
	return d
}

// transmit sends the packets of a segment when the host's uplink has capacity. Lost packets are retransmitted with
// exponential backoff.
func (c *conn) transmit(s *segment, p burst, tries int) {
	if c.host == c.peer.host {
		c.transmitNow(s, p, tries)
		return
	}
	c.host.upload(c.out, p.bytes, func() { c.transmitNow(s, p, tries) })
}

func (c *conn) transmitNow(s *segment, p burst, tries int) {
	d := c.pass(p)
	if d.lost > 0 {
		p.bytes, p.packets = p.bytes*d.lost/p.packets, d.lost
		c.retransmitLater(s, p, tries)
		return
	}

	c.peer.host.deliver(d.delay, func() {
		c.peer.host.noteReceived(c.local.Addr())
		c.acknowledge(s, p, tries, c.out.arrive(s))
	})
}

func (c *conn) retransmitLater(s *segment, p burst, tries int) {
	// The first timeout is that of a tail loss probe (RFC 8985).
	first := max(retransmit, 2*c.RTT())
	time.AfterFunc(min(first<<tries, maxRetransmit), func() {
		if !c.out.settled(s) {
			c.transmit(s, p, min(tries+1, 16))
		}
	})
}

// acknowledge sends the receiver's cumulative ACKs, one for every two packets. If all are lost, the segment's last
// packet is retransmitted, unless a later ACK has covered it by then.
func (c *conn) acknowledge(s *segment, p burst, tries, upTo int) {
	n := (p.packets + 1) / 2
	d := c.peer.pass(burst{packets: n, stream: true})
	if d.lost == n {
		c.retransmitLater(s, burst{packets: 1, bytes: min(len(s.data), segmentSize), stream: true}, tries)
		return
	}

	c.host.deliver(d.delay, func() {
		c.host.noteReceived(c.remote.Addr())
		c.out.acknowledge(upTo)
	})
}

// Close sends EOF after any data already written.
func (c *conn) Close() error {
	if c.forget() {
		c.in.closeRead(net.ErrClosed, true)
		c.out.closeWrite(net.ErrClosed)
		c.send(&segment{fin: true})
	}
	return nil
}

// abort closes the stream immediately. The other end sees a reset if it is reachable.
func (c *conn) abort() {
	if c.forget() {
		sendRST := c.pass(burst{packets: 1, stream: true}).open
		c.in.closeRead(net.ErrClosed, sendRST)
		c.out.closeWrite(net.ErrClosed)
		c.out.abandon()
		if sendRST {
			c.out.reset()
		}
	}
}

func (c *conn) forget() bool {
	c.host.net.mu.Lock()
	defer c.host.net.mu.Unlock()
	_, ok := c.host.conns[c]
	delete(c.host.conns, c)
	return ok
}

func (c *conn) SetDeadline(t time.Time) error {
	c.in.setReadDeadline(t)
	c.out.setWriteDeadline(t)
	return nil
}
func (c *conn) SetReadDeadline(t time.Time) error  { c.in.setReadDeadline(t); return nil }
func (c *conn) SetWriteDeadline(t time.Time) error { c.out.setWriteDeadline(t); return nil }

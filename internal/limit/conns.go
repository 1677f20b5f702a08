// Package limit bounds what clients can take from a listener: connections and bandwidth, in total and
// for each client. Nothing here waits: what exceeds a limit is refused immediately.
package limit

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"golang.org/x/time/rate"
)

// Conns counts open connections, or other things that clients hold, such as queued packets. Several listeners may
// share one.
type Conns struct {
	maxTotal, maxPerClient int

	mu       sync.Mutex // guards the fields below
	open     int
	byClient map[netip.Addr]int
}

// NewConns allows total connections, and perClient of them from one client.
func NewConns(total, perClient int) *Conns {
	return &Conns{maxTotal: total, maxPerClient: perClient, byClient: map[netip.Addr]int{}}
}

// Admit counts a connection from a remote address, or returns which limit it exceeds. A client is an IPv4 address or
// an IPv6 /64, and all clients of a UNIX socket count as one. release must be called when the connection has ended;
// further calls do nothing.
func (c *Conns) Admit(remote net.Addr) (release func(), err error) {
	client := clientOf(remote)

	c.mu.Lock()
	defer c.mu.Unlock()
	if acquired := c.acquireLocked(client); acquired {
		return sync.OnceFunc(func() { c.Release(client) }), nil
	}
	if c.open >= c.maxTotal {
		return nil, fmt.Errorf("the limit of %d open connections is reached", c.maxTotal)
	}
	return nil, fmt.Errorf("%v has reached the limit of %d open connections per client", client, c.maxPerClient)
}

// Acquire is like Admit for callers that decide what counts as one client. If it returns true, the caller
// must call Release once.
func (c *Conns) Acquire(client netip.Addr) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.acquireLocked(client)
}

func (c *Conns) acquireLocked(client netip.Addr) bool {
	if c.open >= c.maxTotal || c.byClient[client] >= c.maxPerClient {
		return false
	}
	c.open++
	c.byClient[client]++
	return true
}

// Release undoes a successful Acquire.
func (c *Conns) Release(client netip.Addr) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.open--
	c.byClient[client]--
	if c.byClient[client] == 0 {
		delete(c.byClient, client)
	}
}

// Open returns how many connections are counted now.
func (c *Conns) Open() int {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.open
}

func clientOf(remote net.Addr) netip.Addr {
	if ip, ok := remote.(interface{ AddrPort() netip.AddrPort }); ok { // TCP or UDP
		return Client(ip.AddrPort().Addr())
	}
	return netip.Addr{}
}

// Client returns the client that an address counts as: the IPv4 address itself, or its IPv6 /64.
func Client(a netip.Addr) netip.Addr {
	a = a.Unmap()
	// One machine can have a whole /64.
	if a.Is6() {
		return netip.PrefixFrom(a, 64).Masked().Addr()
	}
	return a
}

// Refuse closes a connection so that a TCP client sees a reset, and not an empty response.
func Refuse(c net.Conn) {
	if t, ok := c.(*net.TCPConn); ok {
		_ = t.SetLinger(0)
	}
	c.Close()
}

// Listener returns a listener that refuses the connections that conns does not admit, and logs that at
// most once a minute.
func Listener(l net.Listener, conns *Conns, log *slog.Logger) net.Listener {
	return &listener{Listener: l, conns: conns, log: log, logLimiter: rate.Sometimes{Interval: time.Minute}}
}

type listener struct {
	net.Listener
	conns      *Conns
	log        *slog.Logger
	logLimiter rate.Sometimes
}

func (l *listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}

		release, err := l.conns.Admit(conn.RemoteAddr())
		if err == nil {
			return &countedConn{conn, release}, nil
		}

		l.logLimiter.Do(func() {
			l.log.Warn("refusing connections: see docs/limits.md", "listener", l.Addr().String(), "err", err)
		})
		Refuse(conn)
	}
}

// countedConn is a connection that gives up its place when it is closed.
type countedConn struct {
	net.Conn
	release func()
}

func (c *countedConn) Close() error {
	c.release()
	return c.Conn.Close()
}

// CloseWrite lets an HTTP server deliver an error response before it closes the connection.
func (c *countedConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// SyscallConn gives access to the socket, for example to read the peer's credentials.
func (c *countedConn) SyscallConn() (syscall.RawConn, error) {
	if socket, ok := c.Conn.(syscall.Conn); ok {
		return socket.SyscallConn()
	}
	return nil, errors.ErrUnsupported
}

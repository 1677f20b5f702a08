package dns

import (
	"context"
	"errors"
	"net"
	"sync"
	"syscall"
	"time"
)

// dockerTimeout is how long Docker's resolver may take: it tries three servers in turn, and waits
// 4 s for each. Only tests change it.
var dockerTimeout = 15 * time.Second

// maxIdle is how many UDP sockets are kept for reuse.
const maxIdle = 32

// dockerResolver forwards queries unchanged to a container's embedded Docker resolver.
type dockerResolver struct {
	dial func(ctx context.Context, network string) (net.Conn, error)

	mu   sync.Mutex // guards the field below
	idle []net.Conn
}

// ask returns the reply to a query. It gives up when ctx is cancelled.
func (e *dockerResolver) ask(ctx context.Context, packet []byte, udp bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	if !udp {
		conn, err := e.dial(ctx, "tcp")
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		defer interruptOnCancel(ctx, conn)()
		return exchangeStream(conn, packet)
	}

	if conn := e.take(); conn != nil {
		reply, err := e.askDatagram(ctx, conn, packet)
		// After Docker restarts, conntrack still directs an old socket to the resolver's previous port.
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return reply, err
		}
	}

	conn, err := e.dial(ctx, "udp")
	if err != nil {
		return nil, err
	}
	return e.askDatagram(ctx, conn, packet)
}

// askDatagram sends a query on an unshared socket. It keeps the socket for reuse only after receiving the
// reply, so that no late reply can arrive on it.
func (e *dockerResolver) askDatagram(ctx context.Context, conn net.Conn, packet []byte) ([]byte, error) {
	stop := interruptOnCancel(ctx, conn)
	reply := make([]byte, udpBuffer)
	_, err := conn.Write(packet)
	for err == nil {
		var n int
		if n, err = conn.Read(reply); err == nil && n >= headerLen && string(reply[:2]) == string(packet[:2]) {
			if stop() {
				e.keep(conn)
			} else {
				conn.Close()
			}
			return reply[:n], nil
		}
	}

	stop()
	conn.Close()
	return nil, err
}

func (e *dockerResolver) take() net.Conn {
	e.mu.Lock()
	defer e.mu.Unlock()
	last := len(e.idle) - 1
	if last < 0 {
		return nil
	}
	conn := e.idle[last]
	e.idle = e.idle[:last]
	return conn
}

func (e *dockerResolver) keep(conn net.Conn) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if len(e.idle) < maxIdle {
		e.idle = append(e.idle, conn)
	} else {
		conn.Close()
	}
}

// close closes the idle sockets. No query may be in progress.
func (e *dockerResolver) close() {
	for conn := e.take(); conn != nil; conn = e.take() {
		conn.Close()
	}
}

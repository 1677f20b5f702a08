package dns

import (
	"bytes"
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

// maxIdleSockets is how many UDP sockets are kept for reuse.
const maxIdleSockets = 32

// replyBuffers spares each query the allocation of a buffer that is far larger than most replies.
var replyBuffers = sync.Pool{New: func() any { return new([udpBufferSize]byte) }}

// dockerResolver forwards queries unchanged to a container's embedded Docker resolver.
type dockerResolver struct {
	dial func(ctx context.Context, network string) (net.Conn, error)

	mu        sync.Mutex // guards the field below
	idleConns []net.Conn
}

// exchange sends a query in wire format to Docker's resolver, over the transport that the client has used, and returns
// the reply. It gives up when ctx is cancelled.
func (r *dockerResolver) exchange(ctx context.Context, packet []byte, udp bool) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, dockerTimeout)
	defer cancel()

	if !udp {
		conn, err := r.dial(ctx, "tcp")
		if err != nil {
			return nil, err
		}
		defer conn.Close()
		defer interruptOnCancel(ctx, conn)()
		return exchangeStream(conn, packet)
	}

	// Opening a socket requires entering the container's network namespace, so UDP sockets are reused.
	if conn := r.takeIdle(); conn != nil {
		reply, err := r.exchangeUDP(ctx, conn, packet)
		// After Docker restarts, conntrack still directs an old socket to the resolver's previous port.
		if !errors.Is(err, syscall.ECONNREFUSED) {
			return reply, err
		}
	}

	conn, err := r.dial(ctx, "udp")
	if err != nil {
		return nil, err
	}
	return r.exchangeUDP(ctx, conn, packet)
}

// exchangeUDP sends a query on an unshared socket. It keeps the socket for reuse only after receiving the
// reply, so that no late reply can arrive on it.
func (r *dockerResolver) exchangeUDP(ctx context.Context, conn net.Conn, packet []byte) ([]byte, error) {
	stop := interruptOnCancel(ctx, conn)
	reply := replyBuffers.Get().(*[udpBufferSize]byte)
	defer replyBuffers.Put(reply)

	_, err := conn.Write(packet)
	for err == nil {
		var n int
		n, err = conn.Read(reply[:])
		// The reply has the query's ID, in its first two bytes.
		isReply := err == nil && n >= headerLen && string(reply[:2]) == string(packet[:2])
		if !isReply {
			continue
		}

		// If ctx has just been cancelled, the socket gets a deadline in the past, and cannot be reused.
		if usable := stop(); usable {
			r.keepIdle(conn)
		} else {
			conn.Close()
		}
		return bytes.Clone(reply[:n]), nil
	}

	stop()
	conn.Close()
	return nil, err
}

func (r *dockerResolver) takeIdle() net.Conn {
	r.mu.Lock()
	defer r.mu.Unlock()
	last := len(r.idleConns) - 1
	if last < 0 {
		return nil
	}
	conn := r.idleConns[last]
	r.idleConns = r.idleConns[:last]
	return conn
}

func (r *dockerResolver) keepIdle(conn net.Conn) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.idleConns) < maxIdleSockets {
		r.idleConns = append(r.idleConns, conn)
	} else {
		conn.Close()
	}
}

// close closes the idle sockets. No query may be in progress.
func (r *dockerResolver) close() {
	for conn := r.takeIdle(); conn != nil; conn = r.takeIdle() {
		conn.Close()
	}
}

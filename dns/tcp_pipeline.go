package dns

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	miekg "github.com/miekg/dns"
)

// maxPipelined limits one client's pending queries across all its TCP connections; reading pauses at the
// limit. It is below maxFlightsPerSource, so that a burst of pipelined queries is delayed rather than failed.
const maxPipelined = 100

// turnWriteTimeout is how long a blocked write may hold up the client's other connections before it gives up its
// turn.
const turnWriteTimeout = 10 * time.Millisecond

// serveListener serves a TCP listener until it is closed or ctx is cancelled. Connections that are not allowed or
// exceed the limits are closed, the latter once awaitRoom returns false. At the listener's deadline, it waits for the
// clients to close their connections.
func (s *tcpServer) serveListener(ctx context.Context, l net.Listener, handler answerer, awaitRoom func() bool) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // runs before the wait

	for {
		conn, err := acceptWithRetry(l)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			conns.Wait()
		}
		if err != nil {
			return err
		}

		src := sourceAddr(conn.RemoteAddr())
		// Refused clients must not use up connection slots.
		if !handler.admit(src) {
			conn.Close()
			continue
		}
		client := s.clients.addConn(src, s.limits)
		for client == nil && awaitRoom() {
			client = s.clients.addConn(src, s.limits)
		}
		if client == nil {
			conn.Close()
			continue
		}

		conns.Go(func() {
			defer s.clients.removeConn(src)
			s.serveConn(ctx, handler, conn, src, client)
		})
	}
}

// tcpConn is one TCP connection. Replies are sent out of order (RFC 7766, 6.2.1.1), so a mesh name never waits
// for a forwarded query.
type tcpConn struct {
	conn         net.Conn
	writeTimeout time.Duration // write timeout for one reply
	client       *tcpClient
	cancel       func() // cancels serveConn

	mu     sync.Mutex // guards the field below, and is held while a reply is written; it is taken before the turn
	framed []byte
}

// serveConn answers the queries on a connection until it is idle for too long, finishes the pending ones, and closes
// it. Queries that the table can answer are handled inline, and the others concurrently.
func (s *tcpServer) serveConn(ctx context.Context, handler answerer, conn net.Conn, src netip.Addr, client *tcpClient) {
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var pending sync.WaitGroup
	defer pending.Wait()
	past := time.Unix(1, 0)
	// Cancellation interrupts a blocked read, by moving its deadline into the past.
	defer context.AfterFunc(ctx, func() { conn.SetReadDeadline(past) })()

	r := bufio.NewReader(conn)
	w := &tcpConn{conn: conn, writeTimeout: s.limits.writeTimeout, client: client, cancel: cancel}
	var q query
	var packet, reply []byte
	for readTimeout := s.limits.firstQueryTimeout; ; readTimeout = s.limits.idleTimeout {
		conn.SetReadDeadline(time.Now().Add(readTimeout))
		// The new deadline may have overwritten the one that was set on cancellation.
		if ctx.Err() != nil {
			return
		}
		var err error
		if packet, err = readMessage(r, packet); err != nil {
			return
		}

		// A client's connections take turns, so that opening more of them gains no CPU time. Each takeTurn is paired
		// with a writeAndEndTurn.
		w.takeTurn()
		var ok bool
		if reply, ok = handler.answerInline(reply, &q, packet, src); ok {
			w.writeAndEndTurn(reply)
			continue
		}

		// The result is an error reply, a function that computes the reply, or neither. A nil reply only ends the turn.
		const overUDP = false
		computeReply, errorReply := handler.handlePacket(packet, src, overUDP)
		w.writeAndEndTurn(errorReply)
		if computeReply == nil {
			continue
		}

		// While the client has too many pending queries, stop reading from it.
		select {
		case client.pending <- struct{}{}:
		case <-ctx.Done():
			return
		}
		pending.Go(func() {
			defer func() { <-client.pending }()
			if reply := computeReply(ctx); reply != nil {
				w.takeTurn()
				w.writeAndEndTurn(reply)
			}
		})
	}
}

// answerInline implements answerer.
func (s *Server) answerInline(b []byte, q *query, packet []byte, src netip.Addr) ([]byte, bool) {
	if !q.parse(packet) {
		return b, false
	}
	if s.opts.Allow != nil && !s.opts.Allow(src) {
		return b, false
	}

	q.maxReplySize = miekg.MaxMsgSize
	s.identify(s.table.Load(), q, src)
	b, _, ok := s.answerFromTable(b, q)
	return b, ok
}

// answerFromTable answers a query into b, if the table alone can. The results are those of [Table.answer].
func (s *Server) answerFromTable(b []byte, q *query) (reply, externalTarget []byte, ok bool) {
	b, externalTarget, ok = s.table.Load().answer(b[:0], q, s.ttl)
	if ok {
		s.countFailure(b)
		s.queries.Add(1)
	}
	return b, externalTarget, ok
}

// readMessage reads a length-prefixed message, reusing b if it is large enough.
func readMessage(r io.Reader, b []byte) ([]byte, error) {
	if cap(b) < 2 {
		b = make([]byte, maxUDP)
	}
	if _, err := io.ReadFull(r, b[:2]); err != nil {
		return b, err
	}

	n := int(binary.BigEndian.Uint16(b[:2]))
	if cap(b) < n {
		b = make([]byte, n)
	}
	_, err := io.ReadFull(r, b[:n])
	return b[:n], err
}

// takeTurn waits for the connection's turn among those of its client. writeAndEndTurn must follow.
func (c *tcpConn) takeTurn() {
	c.mu.Lock()
	c.client.turn.Lock()
}

// writeAndEndTurn sends a reply, if there is one, and releases the two locks that takeTurn has taken: w.mu, which keeps
// the replies on this connection from interleaving, and the turn, which lets only one of a client's connections work at
// a time. If the write fails or exceeds w.writeTimeout, it closes the connection, because a partial message would break
// the framing.
func (c *tcpConn) writeAndEndTurn(reply []byte) {
	defer c.mu.Unlock()
	if reply == nil {
		c.client.turn.Unlock()
		return
	}

	// Over TCP, a message is preceded by its length.
	c.framed = append(binary.BigEndian.AppendUint16(c.framed[:0], uint16(len(reply))), reply...)
	now := time.Now()
	c.conn.SetWriteDeadline(now.Add(min(turnWriteTimeout, c.writeTimeout)))
	n, err := c.conn.Write(c.framed)
	c.client.turn.Unlock()

	// A client that is slow to read must not hold up its other connections, so the rest is written without the turn.
	if errors.Is(err, os.ErrDeadlineExceeded) {
		c.conn.SetWriteDeadline(now.Add(c.writeTimeout))
		_, err = c.conn.Write(c.framed[n:])
	}
	if err != nil {
		c.cancel()
		c.conn.Close()
	}
}

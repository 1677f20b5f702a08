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
// limit. It is below maxPerSource, so that a burst of pipelined queries is delayed rather than failed.
const maxPipelined = 100

// writeInTurn is how long a blocked write may hold up the client's other connections before it gives up its
// turn.
const writeInTurn = 10 * time.Millisecond

// streams serves a TCP listener until it is closed or ctx is cancelled. Connections that are not allowed or
// exceed the limits are closed immediately.
func (s *tcpServer) streams(ctx context.Context, l net.Listener, by answerer) error {
	var conns sync.WaitGroup
	defer conns.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel() // runs before the wait

	for {
		conn, err := accept(l)
		if err != nil {
			return err
		}

		src := source(conn.RemoteAddr())
		// Refused clients must not use up connection slots.
		if !by.admits(src) {
			conn.Close()
			continue
		}
		client := s.clients.join(src, s.tcp)
		if client == nil {
			conn.Close()
			continue
		}

		conns.Go(func() {
			defer s.clients.leave(src)
			s.serveConn(ctx, by, conn, src, client)
		})
	}
}

// stream is one TCP connection. Replies are sent out of order (RFC 7766, 6.2.1.1), so a mesh name never waits
// for a forwarded query.
type stream struct {
	conn   net.Conn
	limit  time.Duration // write timeout for one reply
	client *tcpClient
	end    func() // cancels serveConn

	mu  sync.Mutex // guards the field below, and is held while a reply is written; it is taken before the turn
	out []byte
}

// serveConn answers the queries on a connection until it is idle for too long, finishes the pending ones, and
// closes it.
func (s *tcpServer) serveConn(ctx context.Context, by answerer, conn net.Conn, src netip.Addr, client *tcpClient) {
	defer conn.Close()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	var pending sync.WaitGroup
	defer pending.Wait()
	past := time.Unix(1, 0)
	defer context.AfterFunc(ctx, func() { conn.SetReadDeadline(past) })()

	r := bufio.NewReader(conn)
	w := &stream{conn: conn, limit: s.tcp.write, client: client, end: cancel}
	var q query
	var packet, reply []byte
	for wait := s.tcp.first; ; wait = s.tcp.idle {
		conn.SetReadDeadline(time.Now().Add(wait))
		// The new deadline may have overwritten the one that was set on cancellation.
		if ctx.Err() != nil {
			return
		}
		var err error
		if packet, err = readMessage(r, packet); err != nil {
			return
		}

		w.begin()
		var ok bool
		if reply, ok = by.answerInline(reply, &q, packet, src); ok {
			w.write(reply)
			continue
		}

		later, reply := by.handle(packet, src, false)
		w.write(reply)
		if later == nil {
			continue
		}

		select {
		case client.pending <- struct{}{}:
		case <-ctx.Done():
			return
		}
		pending.Go(func() {
			defer func() { <-client.pending }()
			if reply := later(ctx); reply != nil {
				w.begin()
				w.write(reply)
			}
		})
	}
}

// answerInline implements answerer.
func (s *Server) answerInline(b []byte, q *query, packet []byte, src netip.Addr) ([]byte, bool) {
	if !q.parse(packet) {
		return b, false
	}
	if s.allow != nil && !s.allow(src) {
		return b, false
	}

	q.size, q.subnets = miekg.MaxMsgSize, s.subnets(src)
	q.confined = s.confined(src)
	return s.known(b, q)
}

// known answers a query into b, if the table alone can.
func (s *Server) known(b []byte, q *query) ([]byte, bool) {
	b, _, ok := s.table.Load().answer(b[:0], q, s.ttl)
	if ok {
		s.countFailure(b)
		s.queries.Add(1)
	}
	return b, ok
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

// begin waits for the connection's turn. write releases it.
func (w *stream) begin() {
	w.mu.Lock()
	w.client.turn.Lock()
}

// write sends a reply, if there is one. On a timeout it closes the connection, because a partial message
// would break the framing.
func (w *stream) write(reply []byte) {
	defer w.mu.Unlock()
	if reply == nil {
		w.client.turn.Unlock()
		return
	}

	w.out = append(binary.BigEndian.AppendUint16(w.out[:0], uint16(len(reply))), reply...)
	now := time.Now()
	w.conn.SetWriteDeadline(now.Add(min(writeInTurn, w.limit)))
	n, err := w.conn.Write(w.out)
	w.client.turn.Unlock()

	// A slow write continues without the turn: see writeInTurn.
	if errors.Is(err, os.ErrDeadlineExceeded) {
		w.conn.SetWriteDeadline(now.Add(w.limit))
		_, err = w.conn.Write(w.out[n:])
	}
	if err != nil {
		w.end()
		w.conn.Close()
	}
}

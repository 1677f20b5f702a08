package session

import (
	"errors"
	"io"
	"net"
	"sync"
	"syscall"
	"testing"
)

var errBroken = &net.OpError{Op: "io", Err: syscall.EHOSTUNREACH}

// breaking is a connection that breaks after a number of reads and writes.
type breaking struct {
	net.Conn
	left int
}

func (c *breaking) use(op func([]byte) (int, error), b []byte) (int, error) {
	c.left--
	if c.left < 0 {
		_ = c.Close()
		return 0, errBroken
	}
	return op(b)
}

func (c *breaking) Read(b []byte) (int, error)  { return c.use(c.Conn.Read, b) }
func (c *breaking) Write(b []byte) (int, error) { return c.use(c.Conn.Write, b) }

// Wherever a connection breaks, the side that notices reports the cause, and gets no session.
func TestHandshakeReportsABrokenConnection(t *testing.T) {
	x := newRequestScene(t)
	accept := func(c net.Conn) (*Session, error) { return x.responder.Accept(t.Context(), c) }
	join := func(c net.Conn) (*Session, error) { return x.dialer.Client(t.Context(), c) }
	request := func(c net.Conn) (*Session, error) { return x.dialer.Request(t.Context(), c, x.server, []byte("x")) }

	for name, sides := range map[string][2]func(net.Conn) (*Session, error){
		"client":             {join, accept},
		"server":             {accept, join},
		"request's sender":   {request, accept},
		"request's receiver": {accept, request},
	} {
		for operations, broke := 0, true; broke; operations++ {
			near, far := wireTCP(t)
			var wg sync.WaitGroup
			wg.Go(func() { _, _ = sides[1](far) })
			conn := &breaking{near, operations}
			s, err := sides[0](conn)
			_ = near.Close()
			wg.Wait()

			broke = conn.left < 0
			if (s == nil) != broke || errors.Is(err, errBroken) != broke {
				t.Errorf("%s, %d operations, broken: %t; has a session: %t, %v", name, operations, broke, s != nil, err)
			}
		}
	}
}

func TestOversizedRequestIsNotSent(t *testing.T) {
	x, conn := newRequestScene(t), newWireScript(nil)
	_, err := x.dialer.Request(t.Context(), conn, x.server, make([]byte, MaxRequest+1))
	if !errors.Is(err, ErrTooBig) || conn.out.Len() > 0 {
		t.Errorf("%v after %d bytes, want ErrTooBig and none", err, conn.out.Len())
	}
}

// Only the end of the stream between two messages is a normal close.
func TestIncompleteMessagesAreRefused(t *testing.T) {
	for name, c := range map[string]struct {
		frame, raw []byte
		truncated  bool
	}{
		"end after the first frame":  {frame: []byte{0, 0, 0, 2, 'a'}, truncated: true},
		"end after a frame's length": {raw: []byte{0, 99}, truncated: true},
		"more bytes than announced":  {frame: []byte{0, 0, 0, 1, 'a', 'b'}},
		"half a length":              {frame: []byte{0, 0}},
	} {
		near, far := wireTCP(t)
		client, server := wirePair(t, near, far)
		_, err := near.Write(c.raw)
		if c.frame != nil {
			err = client.writeFrameLocked(c.frame)
		}
		if err = errors.Join(err, client.Close()); err != nil {
			t.Fatal(err)
		}

		msg, err := server.ReadMsg(MaxMsg)
		if err == nil || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) != c.truncated {
			t.Errorf("%s: %q, %v", name, msg, err)
		}
	}
}

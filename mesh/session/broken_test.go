package session

import (
	"errors"
	"io"
	"net"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/flynn/noise"

	"weft/mesh/secret"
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

// A failed write of any frame of a long message is reported, and so is every later write.
func TestWriteErrorsAreSticky(t *testing.T) {
	for writes := range 3 {
		s, conn := scripted(nil)
		broken := &breaking{conn, writes}
		s.conn = broken
		err := s.WriteMsg(make([]byte, 2*maxFramePlain))
		if later := s.WriteMsg(nil); !errors.Is(err, errBroken) || !errors.Is(later, errBroken) || broken.left != -1 {
			t.Errorf("after %d writes: %v, and then %v, with %d further writes", writes, err, later, -1-broken.left)
		}
	}
}

// A nonce must not be used twice, even if they run out within a message.
func TestNoncesRunOutWithinAMessage(t *testing.T) {
	s, _ := scripted(nil)
	s.sendCipher.SetNonce(noise.MaxNonce)
	for _, err := range []error{s.WriteMsg(make([]byte, maxFramePlain)), s.writeFrameLocked([]byte{1})} {
		if !errors.Is(err, noise.ErrMaxNonce) {
			t.Errorf("got %v, want ErrMaxNonce", err)
		}
	}
}

// A handshake that cannot begin, or whose invitation is cut short, says why and closes the connection.
func TestHandshakeFailsEarly(t *testing.T) {
	x := newRequestScene(t)
	x.responder.Invited = func(Invitation) secret.Secret { return secret.Secret{} }
	conn := newWireScript([]byte("weft\xff\xffcut"))
	if _, err := x.responder.Accept(t.Context(), conn); err == nil || !strings.Contains(err.Error(), "read invitation") || !conn.closed {
		t.Errorf("half an invitation: %v, closed %t", err, conn.closed)
	}

	conn = newWireScript(nil)
	if _, err := x.dialer.Client(t.Context(), withoutDeadlines{conn}); !errors.Is(err, errBroken) || !conn.closed {
		t.Errorf("without a deadline: %v, closed %t", err, conn.closed)
	}

	conn = newWireScript(nil)
	if _, err := x.dialer.Request(t.Context(), conn, Known{}, nil); err == nil || conn.out.Len() > 0 {
		t.Errorf("a request for a key of low order: %v after %d bytes", err, conn.out.Len())
	}
}

type withoutDeadlines struct{ net.Conn }

func (withoutDeadlines) SetDeadline(time.Time) error { return errBroken }

// Each direction has a deadline of its own, and reports a connection that cannot take it.
func TestDeadlinesReportAClosedConnection(t *testing.T) {
	s, _ := scripted(nil)
	s.conn, _ = net.Pipe()
	if _, invited := s.Invitation(); invited || s.Pending() || s.Close() != nil {
		t.Error("a new session has an invitation or a message")
	}
	if s.SetDeadline(time.Time{}) == nil || s.SetReadDeadline(time.Time{}) == nil || s.SetWriteDeadline(time.Time{}) == nil {
		t.Error("a deadline was set on a closed connection")
	}
}

package session

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"weft/mesh/secret"
)

func TestWrongSecret(t *testing.T) {
	wireLeakless(t)
	for name, conns := range map[string]func(testing.TB) (net.Conn, net.Conn){
		"tcp":  wireTCP,
		"pipe": func(testing.TB) (net.Conn, net.Conn) { return net.Pipe() },
	} {
		a, b := conns(t)
		tap := newWireTap(b, whole)
		_, cerr, _, serr := wireHandshake(t, a, tap, newHandshaker(wireIdentity(t), wireSecret(t)), newHandshaker(wireIdentity(t), secret.New()))
		for side, err := range map[string]error{"client": cerr, "server": serr} {
			if !errors.Is(err, ErrWrongSecret) || err.Error() != "handshake: wrong secret" {
				t.Fatalf("%s, %s: error = %v, want ErrWrongSecret", name, side, err)
			}
		}
		if n := tap.out.Len(); n != preambleLen+message2Len {
			t.Errorf("%s: the server sent %d bytes, more than its part of the handshake", name, n)
		}
		for _, c := range []net.Conn{a, b} {
			if _, err := c.Write([]byte("x")); err == nil {
				t.Errorf("%s: a connection was left open", name)
			}
		}
	}
}

// A server without the secret can follow the handshake up to message 3, and can then only guess.
func TestServerWithoutSecretIsRejected(t *testing.T) {
	for name, answer := range map[string][]byte{
		"garbage":     append([]byte{0, 22}, make([]byte, 22)...),
		"short frame": {0, 3, 1, 2, 3},
		"text":        []byte("welcome, dear friend, come in"),
		"nothing":     nil,
	} {
		a, b := net.Pipe()
		fake := newHandshaker(wireIdentity(t), secret.New())
		go func() {
			defer b.Close()
			theirs, _, _ := fake.readPreamble(b)
			buf := make([]byte, 200)
			io.ReadFull(b, buf[:message1Len])
			hs, _ := fake.newNoiseState(asResponder, theirs)
			hs.ReadMessage(nil, buf[:message1Len])
			msg, _, _, _ := hs.WriteMessage(fake.preamble(), nil)
			b.Write(msg)
			io.ReadFull(b, buf[:message3Len])
			b.Write(answer)
		}()

		if _, err := (Dialer{Identity: wireIdentity(t), Secret: wireSecret(t)}).Client(t.Context(), a); !errors.Is(err, ErrWrongSecret) {
			t.Errorf("%s: Client = %v, want ErrWrongSecret", name, err)
		}
	}
}

func TestOtherProtocolsAreRejected(t *testing.T) {
	wireLeakless(t)
	id := wireIdentity(t)
	meshSecret := wireSecret(t)
	garbage := append([]byte("weft\x01\x01"), bytes.Repeat([]byte{9}, 200)...)
	for name, tt := range map[string]struct {
		says string
		want error // the same for both sides
		only string
	}{
		"http request":         {says: "GET / HTTP/1.1\r\n\r\n", want: ErrNotWeft},
		"http response":        {says: "HTTP/1.1 400 Bad Request\r\n\r\n", want: ErrNotWeft},
		"ssh":                  {says: "SSH-2.0-OpenSSH_9.2p1\r\n", want: ErrNotWeft},
		"tls":                  {says: "\x16\x03\x01\x02\x00\x01\x00", want: ErrNotWeft},
		"one byte":             {says: "G", want: ErrNotWeft},
		"three bytes":          {says: "wef!", want: ErrNotWeft},
		"version 0":            {says: "weft\x00\x00", want: ErrNotWeft},
		"versions reversed":    {says: "weft\x02\x01", want: ErrNotWeft},
		"trailing garbage":     {says: string(garbage), want: ErrNotWeft},
		"low order key":        {says: "weft\x01\x01" + strings.Repeat("\x00", 200), want: ErrNotWeft},
		"nothing, closed":      {says: "", want: io.ErrUnexpectedEOF},
		"beginning, closed":    {says: "wef", want: io.ErrUnexpectedEOF},
		"preamble, closed":     {says: "weft\x01\x01", want: io.ErrUnexpectedEOF},
		"message 1, truncated": {says: string(garbage[:50]), want: io.ErrUnexpectedEOF},
	} {
		for side, run := range map[string]func(context.Context, net.Conn) error{
			"client": func(ctx context.Context, c net.Conn) error {
				_, err := Dialer{Identity: id, Secret: meshSecret}.Client(ctx, c)
				return err
			},
			"server": func(ctx context.Context, c net.Conn) error {
				_, err := Responder{Identity: id, Secret: meshSecret}.Accept(ctx, c)
				return err
			},
		} {
			conn := newWireScript([]byte(tt.says))
			err := run(t.Context(), conn)
			if !errors.Is(err, tt.want) {
				t.Errorf("%s, %s: %v, want %v", name, side, err, tt.want)
			}
			if errors.Is(err, ErrWrongSecret) || !conn.closed {
				t.Errorf("%s, %s: error %v, closed %v; want the connection closed, and not ErrWrongSecret",
					name, side, err, conn.closed)
			}
			if sent := conn.out.Len(); (side == "server" && sent > preambleLen+message2Len) || (side == "client" && sent != preambleLen+message1Len) {
				t.Errorf("%s, %s: sent %d bytes, want no more than its first handshake message", name, side, sent)
			}
		}
	}
}

// wireScript is a connection whose peer sends the bytes of in and then closes.
type wireScript struct {
	in     *bytes.Reader
	out    bytes.Buffer
	closed bool
}

func newWireScript(in []byte) *wireScript { return &wireScript{in: bytes.NewReader(in)} }

func (c *wireScript) Read(b []byte) (int, error)     { return c.in.Read(b) }
func (c *wireScript) Write(b []byte) (int, error)    { return c.out.Write(b) }
func (c *wireScript) Close() error                   { c.closed = true; return nil }
func (*wireScript) LocalAddr() net.Addr              { return nil }
func (*wireScript) RemoteAddr() net.Addr             { return nil }
func (*wireScript) SetDeadline(time.Time) error      { return nil }
func (*wireScript) SetReadDeadline(time.Time) error  { return nil }
func (*wireScript) SetWriteDeadline(time.Time) error { return nil }

func TestVersionNegotiation(t *testing.T) {
	wireLeakless(t)
	for _, tt := range []struct {
		client, server [2]uint8
		proto          uint8
		cerr, serr     string
	}{
		{client: [2]uint8{1, 1}, server: [2]uint8{1, 3}, proto: 1},
		{client: [2]uint8{1, 4}, server: [2]uint8{2, 3}, proto: 3},
		{client: [2]uint8{1, 255}, server: [2]uint8{255, 255}, proto: 255},
		{
			client: [2]uint8{1, 1},
			server: [2]uint8{2, 3},
			cerr:   "handshake: no common protocol version: this host supports 1 to 1, the peer supports 2 to 3",
			serr:   "handshake: no common protocol version: this host supports 2 to 3, the peer supports 1 to 1",
		},
		{
			client: [2]uint8{4, 5},
			server: [2]uint8{2, 3},
			cerr:   "handshake: no common protocol version: this host supports 4 to 5, the peer supports 2 to 3",
			serr:   "handshake: no common protocol version: this host supports 2 to 3, the peer supports 4 to 5",
		},
	} {
		for name, conns := range map[string]func(testing.TB) (net.Conn, net.Conn){
			"tcp":  wireTCP,
			"pipe": func(testing.TB) (net.Conn, net.Conn) { return net.Pipe() },
		} {
			hc, hs := newHandshaker(wireIdentity(t), wireSecret(t)), newHandshaker(wireIdentity(t), wireSecret(t))
			hc.minProto, hc.maxProto, hs.minProto, hs.maxProto = tt.client[0], tt.client[1], tt.server[0], tt.server[1]
			a, b := conns(t)

			client, cerr, server, serr := wireHandshake(t, a, b, hc, hs)
			if tt.proto != 0 {
				if cerr != nil || serr != nil {
					t.Errorf("%s, %v: client error %v, server error %v; want none", name, tt, cerr, serr)
					continue
				}
				if got := client.Proto(); got != tt.proto {
					t.Errorf("%s, %v: the client's version = %v, want %v", name, tt, got, tt.proto)
				}
				if got := server.Proto(); got != tt.proto {
					t.Errorf("%s, %v: the server's version = %v, want %v", name, tt, got, tt.proto)
				}
				client.Close()
				server.Close()
				continue
			}

			for want, err := range map[string]error{tt.cerr: cerr, tt.serr: serr} {
				if v, ok := errors.AsType[*VersionError](err); !ok || !errors.Is(err, ErrVersion) || err.Error() != want {
					t.Errorf("%s: %v, want %s", name, err, want)
				} else if older := v.TheirMin > v.OurMax; (v.Hint() == "upgrade weft on this host") != older {
					t.Errorf("%s: hint %q for %v, want the advice to upgrade this host only if it is the older one",
						name, v.Hint(), err)
				}
			}
		}
	}
}

// A man in the middle who changes the unencrypted versions is detected in both directions.
func TestDowngradeIsDetected(t *testing.T) {
	for _, dir := range []string{"to server", "to client"} {
		hc, hs := newHandshaker(wireIdentity(t), wireSecret(t)), newHandshaker(wireIdentity(t), wireSecret(t))
		hc.maxProto, hs.maxProto = 2, 2
		a, b := net.Pipe()
		var ca, cb net.Conn = a, b
		lower := &lowerVersion{}
		if dir == "to server" {
			cb = newWireTap(b, func(r io.Reader) io.Reader { lower.r = r; return lower })
		} else {
			ca = newWireTap(a, func(r io.Reader) io.Reader { lower.r = r; return lower })
		}

		_, cerr, _, serr := wireHandshake(t, ca, cb, hc, hs)
		if (dir == "to server" && (cerr == nil || serr == nil)) || cerr == nil {
			t.Errorf("downgrade %s was not detected: client error %v, server error %v", dir, cerr, serr)
		}
	}
}

// lowerVersion sets the sixth byte to 1.
type lowerVersion struct {
	r io.Reader
	n int
}

func (l *lowerVersion) Read(b []byte) (int, error) {
	n, err := l.r.Read(b)
	if i := preambleLen - 1 - l.n; i >= 0 && i < n {
		b[i] = 1
	}
	l.n += n
	return n, err
}

func TestHandshakeDeadline(t *testing.T) {
	wireLeakless(t)
	for side, run := range map[string]func(*handshaker, net.Conn) (*Session, error){"client": (*handshaker).runClient, "server": (*handshaker).runServer} {
		for _, says := range []string{"", "we", "weft\x01\x01", "weft\x01\x01 and then a few bytes"} {
			a, b := net.Pipe()
			go io.Copy(io.Discard, b)
			go io.WriteString(b, says)
			h := newHandshaker(wireIdentity(t), wireSecret(t))
			if h.timeout != 5*time.Second {
				t.Error("the limit is not 5 s")
			}

			h.timeout = 20 * time.Millisecond
			_, err := handshake(t.Context(), a, h, run)
			if !errors.Is(err, os.ErrDeadlineExceeded) || !strings.Contains(err.Error(), "no answer within 20ms") || errors.Is(err, ErrWrongSecret) {
				t.Errorf("%s, after %q: error = %v, want a timeout after 20ms and not ErrWrongSecret", side, says, err)
			}
			b.Close()
		}
	}
}

// A server that stops responding after the proof causes a timeout rather than a wrong-secret error.
func TestTimeoutAfterProofIsNotWrongSecret(t *testing.T) {
	a, b := net.Pipe()
	hc, hs := newHandshaker(wireIdentity(t), wireSecret(t)), newHandshaker(wireIdentity(t), secret.New())
	hc.timeout = 100 * time.Millisecond
	// Unlike handshake, server does not close the connection.
	go hs.runServer(b)
	_, err := handshake(t.Context(), a, hc, (*handshaker).runClient)
	if !errors.Is(err, os.ErrDeadlineExceeded) || errors.Is(err, ErrWrongSecret) {
		t.Errorf("handshake = %v, want a timeout and not ErrWrongSecret", err)
	}
	b.Close()
}

func TestHandshakeCancel(t *testing.T) {
	wireLeakless(t)
	id := wireIdentity(t)
	meshSecret := wireSecret(t)
	for name, run := range map[string]func(context.Context, net.Conn) error{
		"client": func(ctx context.Context, c net.Conn) error {
			_, err := Dialer{Identity: id, Secret: meshSecret}.Client(ctx, c)
			return err
		},
		"server": func(ctx context.Context, c net.Conn) error {
			_, err := Responder{Identity: id, Secret: meshSecret}.Accept(ctx, c)
			return err
		},
	} {
		for _, before := range []bool{true, false} {
			a, b := net.Pipe()
			go io.Copy(io.Discard, b)
			ctx, cancel := context.WithCancel(t.Context())
			if before {
				cancel()
			}

			errc := make(chan error, 1)
			go func() { errc <- run(ctx, a) }()
			cancel()
			select {
			case err := <-errc:
				if !errors.Is(err, context.Canceled) {
					t.Errorf("%s: canceled handshake = %v, want context.Canceled", name, err)
				}
			case <-time.After(2 * time.Second):
				t.Errorf("%s does not return when its context is cancelled", name)
			}
			b.Close()
		}
	}

	a, b := wireTCP(t)
	ctx, cancel := context.WithCancel(t.Context())
	errc := make(chan error, 1)
	go func() { _, err := Responder{Identity: id, Secret: meshSecret}.Accept(t.Context(), b); errc <- err }()
	sess, err := Dialer{Identity: id, Secret: meshSecret}.Client(ctx, a)
	if err != nil {
		t.Fatal(err)
	}
	if err := <-errc; err != nil {
		t.Fatal(err)
	}

	cancel()
	if err := sess.WriteMsg([]byte("the session is not bound to the context")); err != nil {
		t.Error(err)
	}
	sess.Close()
	b.Close()
}

func TestHandshakeWithoutSecret(t *testing.T) {
	conn := newWireScript(nil)
	if _, err := (Dialer{Identity: wireIdentity(t), Secret: secret.Secret{}}).Client(t.Context(), conn); err == nil || !conn.closed || conn.out.Len() > 0 {
		t.Errorf("Client without a secret = %v, %d bytes sent; want an error, nothing sent and the connection closed",
			err, conn.out.Len())
	}
}

func FuzzServer(f *testing.F) {
	f.Add([]byte("weft\x01\x01" + strings.Repeat("a", 112)))
	f.Add([]byte("GET / HTTP/1.1\r\n\r\n"))
	f.Add([]byte("weft\x02\x09" + strings.Repeat("a", 48)))
	fuzzHandshake(f, (*handshaker).runServer)
}

func FuzzClient(f *testing.F) {
	f.Add([]byte("weft\x01\x01" + strings.Repeat("a", 120)))
	f.Add([]byte("HTTP/1.1 400 Bad Request\r\n\r\n"))
	fuzzHandshake(f, (*handshaker).runClient)
}

func fuzzHandshake(f *testing.F, side func(*handshaker, net.Conn) (*Session, error)) {
	h := newHandshaker(wireIdentity(f), wireSecret(f))
	f.Fuzz(func(t *testing.T, in []byte) {
		conn := newWireScript(in)
		sess, err := handshake(t.Context(), conn, h, side)
		if err == nil || sess != nil || !conn.closed {
			t.Errorf("%x established a session", in)
		}
		if conn.out.Len() > preambleLen+message2Len+message3Len {
			t.Errorf("%d bytes were sent in response", conn.out.Len())
		}
	})
}

// A handshaker holds the secret, but does not print it.
func TestHandshakerPrintsNoSecret(t *testing.T) {
	s := wireSecret(t)
	h := newHandshaker(wireIdentity(t), s)
	// Twelve bytes are enough that no other key's digits match by chance.
	b := s.Bytes()[:12]
	for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%X", "%d"} {
		out := fmt.Sprintf(verb, h)
		for _, leak := range []string{string(b), fmt.Sprintf("%x", b), fmt.Sprintf("%X", b), strings.Trim(fmt.Sprint(b), "[]")} {
			if strings.Contains(out, leak) {
				t.Errorf("%s shows the secret: %s", verb, out)
			}
		}
	}
}

// An invitee connects with the key of an invitation instead of the secret.
func TestInviteeHandshake(t *testing.T) {
	wireLeakless(t)
	key, other := secret.New(), secret.New()
	invited := func(i Invitation) secret.Secret {
		if i == InvitationOf(key) {
			return key
		}
		return secret.Secret{}
	}

	for _, tc := range []struct {
		name    string
		invited func(Invitation) secret.Secret
		key     secret.Secret
		want    error
	}{{"invited", invited, key, nil}, {"not invited", invited, other, ErrWrongSecret}, {"no invitations", nil, key, ErrVersion}} {
		a, b := wireTCP(t)
		type result struct {
			s   *Session
			err error
		}
		served := make(chan result, 1)
		go func() {
			s, err := Responder{Identity: wireIdentity(t), Secret: wireSecret(t), Invited: tc.invited}.Accept(t.Context(), b)
			served <- result{s, err}
		}()

		guest, err := Dialer{Identity: wireIdentity(t), Secret: tc.key}.Guest(t.Context(), a)
		got := <-served
		if !errors.Is(err, tc.want) || !errors.Is(got.err, tc.want) {
			t.Errorf("%s: %v, %v; want %v", tc.name, err, got.err, tc.want)
		}
		if tc.want != nil {
			continue
		}

		if i, ok := got.s.Invitation(); !ok || i != InvitationOf(key) {
			t.Errorf("%s: Invitation = %x, %v; want that of the invitee's key", tc.name, i, ok)
		}
		go got.s.WriteMsg([]byte("welcome"))
		if b, err := guest.ReadMsg(100); string(b) != "welcome" {
			t.Errorf("%s: the invitee read %q, %v; want welcome", tc.name, b, err)
		}
		guest.Close()
		got.s.Close()
	}
}

package forwarder

import (
	"bytes"
	"context"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"syscall"
	"testing"

	"weft/internal/limit"
)

func localListener(t *testing.T) net.Listener {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	return l
}

func newForward(t *testing.T, dial func(context.Context) (net.Conn, error)) *tcpForward {
	return newLimitedForward(t, limit.NewConns(10, 10), limit.NewConns(10, 10), dial)
}

func newLimitedForward(t *testing.T, own, shared *limit.Conns, dial func(context.Context) (net.Conn, error)) *tcpForward {
	f := &tcpForward{
		listener:    localListener(t),
		dial:        func(ctx context.Context, _ netip.Addr) (net.Conn, error) { return dial(ctx) },
		portLimit:   own,
		sharedLimit: shared,
		log:         slog.New(slog.NewTextHandler(t.Output(), nil)),
		destination: "the test's server",
	}
	f.start()
	return f
}

// A server that responds only after its client has half-closed the connection sees the EOF, and
// its response arrives intact.
func TestForwardKeepsHalfClosedConnections(t *testing.T) {
	server := localListener(t)
	go func() {
		for {
			c, err := server.Accept()
			if err != nil {
				return
			}
			text, _ := io.ReadAll(c)
			_, _ = c.Write(append(text, "!"...))
			c.Close()
		}
	}()
	f := newForward(t, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Addr().String())
	})
	defer f.close()

	for _, size := range []int{0, 1, 4 << 20} {
		conn, err := net.Dial("tcp", f.listener.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		text := bytes.Repeat([]byte("weft"), size/4+1)[:size]
		if _, err := conn.Write(text); err != nil {
			t.Fatal(err)
		}
		if err := conn.(*net.TCPConn).CloseWrite(); err != nil {
			t.Fatal(err)
		}
		got, err := io.ReadAll(conn)
		if err != nil || !bytes.Equal(got, append(text, '!')) {
			t.Errorf("of %d bytes %d came back: %v", size, len(got), err)
		}
		conn.Close()
	}
}

// Without a server, the client sees an error rather than an empty response.
func TestForwardWithoutAServer(t *testing.T) {
	f := newForward(t, func(context.Context) (net.Conn, error) { return nil, errors.New("no such container") })
	defer f.close()
	c, err := net.Dial("tcp", f.listener.Addr().String())
	if err == nil {
		defer c.Close()
		_, err = c.Read(make([]byte, 1))
	}
	if !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("%v; want a reset", err)
	}
}

// Closing the port resets its connections, so that their streams do not look complete.
func TestForwardCloses(t *testing.T) {
	server := localListener(t)
	fwd := newForward(t, func(ctx context.Context) (net.Conn, error) {
		return new(net.Dialer).DialContext(ctx, "tcp", server.Addr().String())
	})
	client, err := net.Dial("tcp", fwd.listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	behind, err := server.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer behind.Close()
	// The forward may still be dialing until it has passed something on.
	_, _ = behind.Write([]byte{1})
	_, _ = client.Read(make([]byte, 1))

	// close returns only when everything is closed.
	fwd.close()
	for _, c := range []net.Conn{client, behind} {
		if _, err := c.Read(make([]byte, 1)); !errors.Is(err, syscall.ECONNRESET) {
			t.Errorf("%v; want a reset", err)
		}
	}
}

// A client beyond its limit is reset while others are served, and an idle port takes nothing from the
// limit of all ports.
func TestForwardLimits(t *testing.T) {
	server := localListener(t)
	go func() {
		for c, err := server.Accept(); err == nil; c, err = server.Accept() {
			defer c.Close()
			_, _ = c.Write([]byte{1})
		}
	}()

	shared := limit.NewConns(3, 3)
	port := func() *tcpForward {
		return newLimitedForward(t, limit.NewConns(2, 1), shared, func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", server.Addr().String())
		})
	}
	connect := func(f *tcpForward, client byte, want error) {
		t.Helper()
		d := net.Dialer{LocalAddr: &net.TCPAddr{IP: net.IPv4(127, 0, 0, client)}}
		c, err := d.Dial("tcp", f.listener.Addr().String())
		if err == nil {
			t.Cleanup(func() { c.Close() })
			_, err = c.Read(make([]byte, 1))
		}
		if !errors.Is(err, want) {
			t.Errorf("client %d: %v, want %v", client, err, want)
		}
	}

	a, b := port(), port()
	defer b.close()
	connect(a, 1, nil)
	connect(a, 1, syscall.ECONNRESET) // the client's limit
	connect(a, 2, nil)
	connect(a, 3, syscall.ECONNRESET) // the port's limit
	connect(b, 1, nil)
	connect(b, 2, syscall.ECONNRESET) // the limit of all ports

	a.close()
	connect(b, 2, nil)
}

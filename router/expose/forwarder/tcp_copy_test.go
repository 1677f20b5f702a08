package forwarder

import (
	"context"
	"errors"
	"io"
	"net"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/internal/limit"
	"weft/internal/sockfd"
	"weft/internal/wait"
)

// These tests arrange orders of events that the table of endings in package integration meets only by chance.

func connectedPair(t *testing.T) (a, b *net.TCPConn) {
	t.Helper()
	l := localListener(t)
	dialed, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { dialed.Close() })

	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { accepted.Close() })
	return dialed.(*net.TCPConn), accepted.(*net.TCPConn)
}

// proxiedConn has the four sockets of a forwarded connection.
type proxiedConn struct {
	t                                  *testing.T
	client, toClient, toServer, server *side
}

func newProxiedConn(t *testing.T) *proxiedConn {
	t.Helper()
	client, toClient := connectedPair(t)
	toServer, server := connectedPair(t)
	_ = client.SetDeadline(time.Now().Add(time.Minute))
	return &proxiedConn{
		t:        t,
		client:   &side{TCPConn: client},
		toClient: &side{TCPConn: toClient},
		toServer: &side{TCPConn: toServer},
		server:   &side{TCPConn: server},
	}
}

// startCopying returns a function that waits until the copying has ended.
func (c *proxiedConn) startCopying(ctx context.Context) (awaitEnd func()) {
	done := make(chan struct{})
	go func() {
		copyBothWays(ctx, c.toClient, c.toServer)
		close(done)
	}()

	return func() {
		c.t.Helper()
		select {
		case <-done:
		case <-time.After(time.Minute):
			c.t.Fatal("the connection is still counted")
		}
	}
}

func (c *proxiedConn) await(what string, holds func() bool) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), time.Minute)
	defer cancel()
	for range wait.Poll(ctx, time.Millisecond) {
		if holds() {
			return
		}
	}
	c.t.Fatalf("timeout until %s", what)
}

// send returns once the proxy has acknowledged the data.
func (c *proxiedConn) send(from *side, size int) {
	c.t.Helper()
	if _, err := from.Write(make([]byte, size)); err != nil {
		c.t.Fatal(err)
	}
	c.await("the data is acknowledged", func() bool { return !from.isSending() })
}

// resetServer returns once the reset has reached the proxy.
func (c *proxiedConn) resetServer() {
	c.t.Helper()
	limit.Refuse(c.server.TCPConn)
	c.await("the reset arrives", func() bool { return c.toServer.info().State == stateGone })
}

func (c *proxiedConn) expectAtClient(size int, end error) {
	c.t.Helper()
	if got, err := io.ReadAll(c.client); len(got) != size || !errors.Is(err, end) {
		c.t.Errorf("the client gets %d bytes and %v, want %d and %v", len(got), err, size, end)
	}
}

// The server sends data and ends, all before the copying starts. The client must still get every byte and the right
// end, and the copying must finish although the client never closes.
func TestEndFollowsData(t *testing.T) {
	const size = 32 << 10
	for _, test := range []struct {
		name string
		end  func(*proxiedConn)
		want error
	}{
		{"a reset", (*proxiedConn).resetServer, syscall.ECONNRESET},
		{"a reset whose error a write has taken", func(c *proxiedConn) {
			c.resetServer()
			_, _ = c.toServer.Write([]byte{1})
		}, syscall.ECONNRESET},
		{"a reset during an upload", func(c *proxiedConn) {
			c.send(c.client, 1000)
			c.resetServer()
		}, syscall.ECONNRESET},
		{"a FIN, and then a reset", func(c *proxiedConn) {
			_ = c.server.CloseWrite()
			c.await("the FIN is acknowledged", func() bool { return !c.server.isSending() })
			c.resetServer()
		}, nil},
	} {
		t.Run(test.name, func(t *testing.T) {
			c := newProxiedConn(t)
			c.send(c.server, size)
			test.end(c)

			awaitEnd := c.startCopying(t.Context())
			c.expectAtClient(size, test.want)
			awaitEnd()
		})
	}
}

// A whole response that waits for a slow client still arrives after its port has been closed.
func TestCutSparesCompleteStream(t *testing.T) {
	const size = 150 << 10 // more than the client's window
	c := newProxiedConn(t)
	_ = c.toClient.SetWriteBuffer(size)
	ctx, cut := context.WithCancel(t.Context())
	awaitEnd := c.startCopying(ctx)

	c.send(c.server, size)
	c.server.Close()
	c.await("the FIN is forwarded", c.toClient.complete.Load)
	if !c.toClient.isSending() {
		t.Skip("this kernel's default receive buffer holds the whole response")
	}

	cut()
	awaitEnd()
	c.expectAtClient(size, nil)
}

// A request that its client has aborted is not retransmitted until the server's outage ends.
func TestAbortedRequestIsGivenUp(t *testing.T) {
	testenv.Slow(t)
	// Recent kernels let only root attach a filter to a TCP socket.
	testenv.NeedRoot(t)
	t.Parallel()

	c := newProxiedConn(t)
	dropAll := &unix.SockFprog{Len: 1, Filter: &unix.SockFilter{Code: unix.BPF_RET | unix.BPF_K}}
	err := sockfd.Do(c.server, func(fd int) error {
		return unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER, dropAll)
	})
	if err != nil {
		t.Fatal(err)
	}

	awaitEnd := c.startCopying(t.Context())
	c.send(c.client, 10)
	limit.Refuse(c.client.TCPConn)
	awaitEnd()
}

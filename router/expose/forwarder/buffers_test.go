package forwarder

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"sync"
	"testing"

	"weft/internal/limit"
)

// All connections share their buffers, but each client gets exactly its own bytes back, also after it has half-closed.
func TestConcurrentStreamsStayApart(t *testing.T) {
	echo := localListener(t)
	go func() {
		for c, err := echo.Accept(); err == nil; c, err = echo.Accept() {
			go func() {
				defer c.Close()
				_, _ = io.Copy(c, c)
			}()
		}
	}()

	const clients = 32
	f := newLimitedForward(t, limit.NewConns(clients, clients), limit.NewConns(clients, clients),
		func(ctx context.Context) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", echo.Addr().String())
		})
	defer f.close()

	sizes := []int{1, 1000, maxDatagram - 1, maxDatagram + 1, 200_000, spliceAfter + 1000}
	var all sync.WaitGroup
	for client := range clients {
		all.Go(func() {
			if err := echoRandomStream(f.listener.Addr(), byte(client), sizes[client%len(sizes)]); err != nil {
				t.Errorf("client %d: %v", client, err)
			}
		})
	}
	all.Wait()
}

// echoRandomStream sends random bytes in pieces of random sizes, half-closes, and checks that the same bytes return.
func echoRandomStream(to net.Addr, seed byte, size int) error {
	source := rand.NewChaCha8([32]byte{seed})
	sent := make([]byte, size)
	source.Read(sent)

	conn, err := net.Dial("tcp", to.String())
	if err != nil {
		return err
	}
	defer conn.Close()

	// A failed write shows as missing bytes.
	go func() {
		random := rand.New(source)
		for rest := sent; len(rest) > 0; {
			n := min(len(rest), 1+random.IntN(20_000))
			conn.Write(rest[:n])
			rest = rest[n:]
		}
		conn.(*net.TCPConn).CloseWrite()
	}()

	got, err := io.ReadAll(conn)
	if err != nil {
		return err
	}
	if !bytes.Equal(got, sent) {
		return fmt.Errorf("the %d bytes that returned differ from the %d that were sent", len(got), len(sent))
	}
	return nil
}

package forwarder

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"testing"
)

// splicingWriter counts the bytes that reach it through ReadFrom, which is where a TCP connection splices.
type splicingWriter struct {
	bytes.Buffer
	spliced int64
}

func (w *splicingWriter) ReadFrom(r io.Reader) (n int64, err error) {
	w.spliced, err = w.Buffer.ReadFrom(r)
	return w.spliced, err
}

func TestOnlyBulkTransfersAreSpliced(t *testing.T) {
	const mib = 1 << 20
	for _, size := range []int64{1, mib - 1, mib, mib + 1, 3 * mib} {
		response := make([]byte, size)
		rand.NewChaCha8([32]byte{}).Read(response)
		server, from := connectedPair(t)
		go func() {
			_, _ = server.Write(response)
			server.Close()
		}()

		var to splicingWriter
		if copied, err := copyStream(&to, from); copied != size || err != nil || !bytes.Equal(to.Bytes(), response) {
			t.Errorf("size %d: the data has changed, or %d bytes were counted: %v", size, copied, err)
		}
		if want := max(size-mib, 0); to.spliced > want || to.spliced <= want-maxDatagram {
			t.Errorf("size %d: spliced %d bytes, want about %d", size, to.spliced, want)
		}
	}
}

func TestRefusingReplicasAreLoggedOnce(t *testing.T) {
	var log bytes.Buffer
	attempts := 0
	f := &tcpForward{listener: localListener(t), log: slog.New(slog.NewTextHandler(&log, nil))}
	f.dial = func(context.Context, netip.Addr) (net.Conn, error) {
		attempts++
		return nil, fmt.Errorf("replica %d refuses", attempts%2)
	}
	f.start()
	defer f.close()

	for range 10 {
		client, _ := net.Pipe()
		f.proxyConn(t.Context(), withTCPAddr{client})
	}
	if n := strings.Count(log.String(), "cannot connect to the backend"); n != 1 {
		t.Errorf("got %d messages, want 1:\n%s", n, &log)
	}
}

// withTCPAddr gives a pipe the kind of address that an accepted connection has.
type withTCPAddr struct{ net.Conn }

func (withTCPAddr) RemoteAddr() net.Addr { return &net.TCPAddr{} }

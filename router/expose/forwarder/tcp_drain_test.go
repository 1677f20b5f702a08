package forwarder

import (
	"context"
	"io"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/limit"
)

// While it drains, a port ignores new connections and serves the open ones.
func TestDrain(t *testing.T) {
	// Recent kernels let only root attach a filter to a TCP socket.
	testenv.NeedRoot(t)

	var config net.ListenConfig
	config.SetMultipathTCP(false)
	listener, err := config.Listen(t.Context(), "tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := localListener(t)
	fwd := &tcpForward{listener: listener, portLimit: limit.NewConns(10, 10), sharedLimit: limit.NewConns(10, 10), log: slog.Default()}
	fwd.dial = func(context.Context, netip.Addr) (net.Conn, error) { return net.Dial("tcp", server.Addr().String()) }
	fwd.start()
	defer fwd.close()

	client, err := net.Dial("tcp", listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	backend, err := server.Accept()
	if err != nil {
		t.Fatal(err)
	}

	short, cancel := context.WithTimeout(t.Context(), handshakeTime)
	defer cancel()
	if open, err := drain(short, []*tcpForward{fwd}); open != 1 || err != nil {
		t.Fatalf("at the deadline, %d connections are open: %v", open, err)
	}
	if _, err := net.DialTimeout("tcp", listener.Addr().String(), 100*time.Millisecond); !os.IsTimeout(err) {
		t.Errorf("a new connection gets %v", err)
	}

	if _, err := io.WriteString(backend, "done"); err != nil {
		t.Fatal(err)
	}
	backend.Close()
	if got, err := io.ReadAll(client); string(got) != "done" || err != nil {
		t.Errorf("the open connection gets %q, %v", got, err)
	}

	client.Close()
	if open, err := drain(t.Context(), []*tcpForward{fwd}); open != 0 || err != nil {
		t.Errorf("drain = %d open connections, %v; want 0", open, err)
	}
}

package host

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// Servers trust private addresses, so a public client of a published port must not appear to have one.
func TestPublicClientsHaveAPublicSource(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	server := h.container("server", "10.32.0.1/12")
	publisher := h.expose(false, "10.32.0.9/12")
	h.c.Publishers = addresses("10.32.0.9")
	h.apply()

	var listener *net.TCPListener
	var udp *net.UDPConn
	var errs [2]error
	server.in(func() {
		listener, errs[0] = net.ListenTCP("tcp4", &net.TCPAddr{Port: 80})
		udp, errs[1] = net.ListenUDP("udp4", &net.UDPAddr{Port: 80})
	})
	if err := errors.Join(errs[:]...); err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	defer udp.Close()
	deadline := time.Now().Add(patience)
	_, _ = listener.SetDeadline(deadline), udp.SetDeadline(deadline)
	ctx, cancel := context.WithDeadline(t.Context(), deadline)
	defer cancel()

	for public, want := range map[bool]string{true: "250.32.0.9", false: "10.32.0.9"} {
		dial := func(socketType int) {
			conn, err := publisher.DialFor(ctx, socketType, public, netip.MustParseAddrPort("10.32.0.1:80"))
			if err == nil {
				t.Cleanup(func() { _ = conn.Close() })
				_, err = conn.Write([]byte{1})
			}
			if err != nil {
				t.Fatalf("public: %t: %v", public, err)
			}
		}

		dial(unix.SOCK_STREAM)
		conn, err := listener.Accept()
		if err != nil {
			t.Fatal(err)
		}
		_ = conn.Close()
		if got := conn.RemoteAddr().(*net.TCPAddr).IP.String(); got != want {
			t.Errorf("public: %t: the TCP source is %s, want %s", public, got, want)
		}

		dial(unix.SOCK_DGRAM)
		if _, from, err := udp.ReadFromUDP(make([]byte, 1)); err != nil || from.IP.String() != want {
			t.Errorf("public: %t: the UDP source is %v, %v; want %s", public, from, err, want)
		}
	}
}

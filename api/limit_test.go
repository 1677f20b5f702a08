package api

import (
	"errors"
	"net"
	"syscall"
	"testing"
)

// A local user who holds all connections to the loopback address does not lock out the socket.
func TestConnectionLimit(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0") // find a free port
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	l.Close()
	_, socket := start(t, Options{Routes: routes(), HTTPAddr: addr})

	var last net.Conn
	for range maxClientConns + 1 {
		if last, err = net.Dial("tcp", addr); err != nil {
			break
		}
		defer last.Close()
		// After a request, the connection may stay idle for much longer than this test takes.
		if _, err = last.Write([]byte("GET /empty HTTP/1.1\r\nHost: localhost\r\n\r\n")); err == nil {
			_, err = last.Read(make([]byte, 1))
		}
	}
	if !errors.Is(err, syscall.ECONNRESET) && !errors.Is(err, syscall.EPIPE) {
		t.Errorf("beyond the limit: %v, want a reset", err)
	}

	if err := NewClient(socket).Do(t.Context(), "POST", "/nothing", nil, nil); err != nil {
		t.Error(err)
	}
}

package api

import (
	"context"
	"errors"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// deniedClient is the client of a user who may not open the socket. File modes would not stop root.
func deniedClient(socket string) *Client {
	c := NewClient(socket)
	c.httpClient.Transport.(*http.Transport).DialContext = func(context.Context, string, string) (net.Conn, error) {
		return nil, syscall.EACCES
	}
	return c
}

func TestReadWithoutTheSocket(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weft.sock")
	c := deniedClient(socket)
	var text string

	t.Run("while it runs", func(t *testing.T) {
		start(t, Options{Socket: socket, HTTPAddr: "127.0.0.1:0", Routes: routes()})
		if err := c.Read(t.Context(), "/both?a=x", &text); err != nil || text != "text x" {
			t.Errorf("a read-only route = %q, %v; want \"text x\"", text, err)
		}
		if err := c.Read(t.Context(), "/token", &text); CodeOf(err) != CodeSocketOnly {
			t.Errorf("a socket-only route = %q, %v; want a refusal", text, err)
		}
		if err := c.Do(t.Context(), "GET", "/both", nil, &text); !errors.Is(err, errSocketDenied) {
			t.Errorf("Do = %v, want it to use only the socket", err)
		}
	})

	if addr, ok := readAddressFile(socket); ok {
		t.Errorf("%s is still announced after the server has stopped", addr)
	}
}

func TestReadWithoutAnAddress(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weft.sock")
	if err := os.WriteFile(addressFile(socket), []byte("127.0.0.1:0\n"), 0o644); err != nil { // left by a crash
		t.Fatal(err)
	}
	start(t, Options{Socket: socket, Routes: routes()})

	err := deniedClient(socket).Read(t.Context(), "/both", new(string))
	for _, want := range []string{"permission denied", "--http-addr", "sudo"} {
		if !strings.Contains(Describe(err), want) {
			t.Errorf("the error %q lacks %q", Describe(err), want)
		}
	}
}

func TestAddressFileNamesOnlyLoopback(t *testing.T) {
	socket := filepath.Join(t.TempDir(), "weft.sock")
	for content, want := range map[string]bool{
		"127.0.0.1:6784\n":       true,
		"[::1]:6784\r\n":         true,
		"":                       false,
		"127.0.0.1":              false,
		"192.0.2.1:6784":         false,
		strings.Repeat("1", 999): false,
	} {
		if err := os.WriteFile(addressFile(socket), []byte(content), 0o644); err != nil {
			t.Fatal(err)
		}
		if _, got := readAddressFile(socket); got != want {
			t.Errorf("%q is accepted = %t, want %t", content, got, want)
		}
	}
}

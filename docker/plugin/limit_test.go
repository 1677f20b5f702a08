package plugin

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"testing"

	"weft/internal/limit"
)

// The connection limit wraps connections, which must not hide the caller's identity.
func TestConnectionLimitPreservesCaller(t *testing.T) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := Listen(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.Dial("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()

	c, err := limit.Listener(l, limit.NewConns(1, 1), slog.New(slog.DiscardHandler)).Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got, want := callerRoot(withCaller(context.Background(), c)), fmt.Sprintf("/proc/%d/root", os.Getpid()); got != want {
		t.Errorf("the caller's root is %q, want %q", got, want)
	}
}

// Whoever can call the driver can attach a namespace to any network.
func TestSocketIsOnlyForRoot(t *testing.T) {
	path := filepath.Join(t.TempDir(), "weft.sock")
	l, err := Listen(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	if info, err := os.Stat(path); err != nil || info.Mode().Perm() != 0o600 {
		t.Errorf("the socket is %v, %v; want mode 0600", info, err)
	}
}

package api

import (
	"context"
	"log/slog"
	"net/http"
	"path/filepath"
	"testing"
	"time"

	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// start runs a server until the test ends and returns it with its socket.
func start(t *testing.T, opts Options) (server *Server, socket string) {
	t.Helper()
	if opts.Socket == "" {
		opts.Socket = filepath.Join(t.TempDir(), "weft.sock")
	}
	opts.Log = slog.New(slog.NewTextHandler(t.Output(), nil))
	server, err := New(opts)
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- server.Run(ctx) }()
	t.Cleanup(func() {
		cancel()
		if err := await(t, done); err != nil {
			t.Errorf("Run returned %v after cancellation, want nil", err)
		}
	})

	select {
	case <-server.Ready():
	case err := <-done:
		done <- err
		t.Fatalf("Run ended before it was ready: %v", err)
	}
	return server, opts.Socket
}

// await receives from c, and fails the test if nothing arrives.
func await[T any](t *testing.T, c <-chan T) (v T) {
	t.Helper()
	select {
	case v = <-c:
	case <-time.After(30 * time.Second):
		t.Fatal("nothing came in 30 s")
	}
	return v
}

// openHandlers returns handlers that admit any caller, and so also requests without a connection.
func openHandlers(routes []Route) (socketHandler, readOnlyHandler http.Handler) {
	return newHandlers(Options{Routes: routes, AllUsers: true, Log: slog.New(slog.DiscardHandler)}, newMetrics(nil))
}

package main

import (
	"context"
	"errors"
	"os"
	"time"

	"weft/api"
	"weft/internal/wait"
)

// In the weft image, the router is the container's main process. If it exited on `weft stop`, Docker would kill
// that command and restart the router. The process therefore idles until the container is stopped or restarted.

// inImage reports whether this executable runs from the weft image (see Dockerfile).
func inImage() bool {
	exe, err := os.Executable()
	return err == nil && exe == "/weft"
}

// waitSocketGone blocks until nothing listens on the API socket.
func (a *app) waitSocketGone(ctx context.Context) error {
	for range wait.Poll(ctx, 50*time.Millisecond) {
		p, err := a.client().Process(ctx)
		if errors.Is(err, api.ErrNotRunning) {
			return nil
		}
		if err == nil {
			p.Close()
		}
	}
	return ctx.Err()
}

package main

import (
	"context"
	"fmt"
	"time"

	"weft/api/routerclient"
	"weft/internal/wait"
)

const (
	// restartTimeout is how long a command keeps retrying while the router starts or restarts, as it does to switch to
	// another mesh.
	restartTimeout      = time.Minute
	restartPollInterval = 100 * time.Millisecond
)

// connectTargets adds targets. If the router restarts to join their mesh, it retries until the new router responds.
func (a *app) connectTargets(ctx context.Context, req routerclient.TargetsRequest) error {
	var deadline time.Time // set once the router restarts
	for {
		out, err := a.client().ConnectAndWait(ctx, req)
		switch {
		case err == nil && !out.Restarting:
			a.printWarnings(out.Warnings)
			return nil
		case deadline.IsZero() && err != nil:
			// Errors are expected only during a restart, while the socket is closed.
			return err
		case deadline.IsZero():
			// This is the first response that announces a restart.
			deadline = time.Now().Add(restartTimeout)
		case time.Now().After(deadline):
			return fmt.Errorf(
				"the router did not restart within %v to join the other mesh: see `weft logs`",
				restartTimeout,
			)
		}

		if err := wait.Sleep(ctx, restartPollInterval); err != nil {
			return err
		}
	}
}

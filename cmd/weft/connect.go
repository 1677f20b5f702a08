package main

import (
	"context"
	"fmt"
	"time"

	"weft/internal/routerclient"
	"weft/internal/wait"
)

const (
	// restartTimeout is how long a router may take to restart when it switches to another mesh.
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
			return err
		case deadline.IsZero():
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

package main

import (
	"context"
	"fmt"
	"time"

	"weft/internal/routerclient"
	"weft/internal/wait"
)

const (
	// switchLimit is how long a router may take to restart when it switches to another mesh.
	switchLimit = time.Minute
	switchPoll  = 100 * time.Millisecond
)

// connect adds targets. If the router restarts to join their mesh, it retries until the new router responds.
func (a *app) connect(ctx context.Context, req routerclient.TargetsRequest) error {
	var deadline time.Time // set once the router restarts
	for {
		out, err := a.client().ConnectAndWait(ctx, req)
		switch {
		case err == nil && !out.Restarting:
			a.warn(out.Warnings)
			return nil
		case deadline.IsZero() && err != nil:
			return err
		case deadline.IsZero():
			deadline = time.Now().Add(switchLimit)
		case time.Now().After(deadline):
			return fmt.Errorf(
				"the router did not restart within %v to join the other mesh: see `weft logs`",
				switchLimit,
			)
		}

		if err := wait.Sleep(ctx, switchPoll); err != nil {
			return err
		}
	}
}

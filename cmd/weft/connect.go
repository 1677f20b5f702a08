package main

import (
	"context"
	"encoding/json"
	"fmt"
	"time"

	"weft/internal/wait"
)

const (
	// switchLimit is how long a router may take to restart when it switches to another mesh.
	switchLimit = time.Minute
	switchPoll  = 100 * time.Millisecond
)

// connect adds targets. If the router restarts to join their mesh, it retries until the new router responds.
func (a *app) connect(ctx context.Context, targets any) error {
	var deadline time.Time // set once the router restarts
	for {
		var out json.RawMessage
		var answer struct {
			Restarting bool `json:"restarting"`
		}
		err := a.client().Do(ctx, "POST", "/connect?wait=true", targets, &out)
		_ = json.Unmarshal(out, &answer) // older routers return an empty body
		switch {
		case err == nil && !answer.Restarting:
			a.warn(out)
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

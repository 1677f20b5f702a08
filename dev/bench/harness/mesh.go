package harness

import (
	"context"
	"fmt"
	"time"

	"golang.org/x/sync/errgroup"

	"weft/api/report"
)

// LaunchMesh creates a mesh on the first router, and joins the others to it, limit at a time.
func LaunchMesh(ctx context.Context, routers []*Router, limit int) error {
	first, others := routers[0], routers[1:]
	if err := first.Launch(ctx); err != nil {
		return err
	}
	token, err := first.Weft(ctx, "token")
	if err != nil {
		return err
	}
	return Each(len(others), limit, func(i int) error { return others[i].Join(ctx, token) })
}

// Report returns the router's report. It waits for at most a minute.
func (r *Router) Report(ctx context.Context) (rep report.Report, err error) {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	err = r.Call(ctx, Socket, "GET", "/report", nil, &rep)
	return rep, err
}

// CheckPeers is like Report, but fails unless the router has so many live peers, and a direct tunnel to each.
func (r *Router) CheckPeers(ctx context.Context, peers int) (report.Report, error) {
	rep, err := r.Report(ctx)
	if err != nil {
		return rep, err
	}

	alive, direct := 0, 0
	for _, p := range rep.Router.Peers {
		if p.State == report.PeerAlive && !p.Self {
			alive++
		}
	}
	for _, c := range rep.Router.Connections {
		if c.State == report.StateEstablished && c.Path == "direct" {
			direct++
		}
	}

	if alive != peers || direct != peers {
		return rep, fmt.Errorf("%s has %d live peers and %d direct tunnels, want %d", r.Name(), alive, direct, peers)
	}
	return rep, nil
}

// Await calls check at an interval until it succeeds. After the timeout, it returns the last error.
func Await(timeout, interval time.Duration, check func() error) error {
	began := time.Now()
	for {
		err := check()
		if err == nil {
			return nil
		}
		if time.Since(began) >= timeout {
			return fmt.Errorf("after waiting for %v: %w", timeout.Round(time.Second), err)
		}
		time.Sleep(interval)
	}
}

// Each calls do for 0 to n-1, limit at a time, and returns the first error.
func Each(n, limit int, do func(i int) error) error {
	var g errgroup.Group
	g.SetLimit(limit)
	for i := range n {
		g.Go(func() error { return do(i) })
	}
	return g.Wait()
}

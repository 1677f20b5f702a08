package main

import (
	"context"
	"fmt"
	"sync"

	"weft/internal/routerclient"
	"weft/internal/wait"
)

// requestReset sends a reset request. While the router hands its ranges over in batches, it prints how many are left,
// and calls progressed, whenever that number changes. It does neither after it has returned.
func (a *app) requestReset(ctx context.Context, force bool, progressed func()) (routerclient.Shutdown, error) {
	client := a.client()
	var wg sync.WaitGroup
	defer wg.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()

	wg.Go(func() {
		last := 0
		for range wait.Ticks(ctx, progressDelay) {
			// If the router fails, the reset reports that.
			r, _ := client.Report(ctx)
			if r.IPAM == nil || r.IPAM.RangesToHandOver == 0 || r.IPAM.RangesToHandOver == last {
				continue
			}

			last = r.IPAM.RangesToHandOver
			fmt.Fprintf(a.stderr, "weft: handing over this host's address space: %d ranges left\n", last)
			progressed()
		}
	})

	return client.Reset(ctx, routerclient.ResetRequest{Force: force})
}

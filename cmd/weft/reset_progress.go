package main

import (
	"context"
	"fmt"
	"sync"

	"weft/api/routerclient"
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

	// The reset is a single request, so its progress is polled from the router's report.
	wg.Go(func() {
		lastCount := 0
		for range wait.Ticks(ctx, progressDelay) {
			// The error is ignored, because the reset request itself reports a router that fails.
			status, _ := client.Report(ctx)
			if status.IPAM == nil || status.IPAM.RangesToHandOver == 0 || status.IPAM.RangesToHandOver == lastCount {
				continue
			}

			lastCount = status.IPAM.RangesToHandOver
			fmt.Fprintf(a.stderr, "weft: handing over this host's address space: %d ranges left\n", lastCount)
			progressed()
		}
	})

	return client.Reset(ctx, routerclient.ResetRequest{Force: force})
}

package main

import (
	"context"

	"weft/api/routerclient"
	"weft/internal/wait"
)

// requestReset sends a reset request. While the router hands its ranges over in batches, it prints how many are left,
// and calls progressed, whenever that number changes. It does neither after it has returned.
func (a *app) requestReset(ctx context.Context, force bool, progressed func()) (routerclient.Shutdown, error) {
	client := a.client()

	// The reset is a single request, so its progress is polled from the router's report.
	stopPolling := goUntilStopped(ctx, func(ctx context.Context) {
		lastCount := 0
		for range wait.Ticks(ctx, progressDelay) {
			// The error is ignored, because the reset request itself reports a router that fails.
			status, _ := client.Report(ctx)
			if status.IPAM == nil || status.IPAM.RangesToHandOver == 0 || status.IPAM.RangesToHandOver == lastCount {
				continue
			}

			lastCount = status.IPAM.RangesToHandOver
			a.notef("handing over this host's address space: %d ranges left", lastCount)
			progressed()
		}
	})
	defer stopPolling()

	return client.Reset(ctx, routerclient.ResetRequest{Force: force})
}

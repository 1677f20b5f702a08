package main

import (
	"bytes"
	"context"
	"sync/atomic"
	"testing"
	"time"

	"weft/api"
	"weft/api/report"
)

func TestResetPrintsProgress(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	pending, complete := context.WithCancel(ctx)
	defer complete()
	var reports atomic.Int32
	dir := t.TempDir()
	defer serveRoutes(t, dir, []api.Route{
		{
			Method: "GET",
			Path:   "/report",
			Handle: func(context.Context, *api.Request) (any, error) {
				left := 2144
				if reports.Add(1) > 2 {
					left = 1888
				}
				return report.Report{IPAM: &report.IPAM{RangesToHandOver: left}}, nil
			},
		},
		{
			Method: "POST",
			Path:   "/reset",
			Handle: func(context.Context, *api.Request) (any, error) {
				<-pending.Done()
				return nil, nil
			},
		},
	})()

	var stderr bytes.Buffer
	a := newApp()
	a.runDir, a.stderr = dir, &stderr
	steps := 0
	err := a.requestShutdown(ctx, "reset", false, func() {
		steps++
		if steps == 2 {
			complete()
		}
	})
	const want = "weft: handing over this host's address space: 2144 ranges left\n" +
		"weft: handing over this host's address space: 1888 ranges left\n"
	if err != nil || stderr.String() != want {
		t.Errorf("got %v and %q, want %q", err, &stderr, want)
	}
}

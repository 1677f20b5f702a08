package main

import (
	"bytes"
	"context"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/api/routerclient"
)

func TestRmpeerSaysWhatItWaitsFor(t *testing.T) {
	const message = "waiting for confirmation from host4"
	var status report.Report
	status.Router.AddNotices(
		report.Notice{Code: report.NoticeQuorumAtRisk, Message: "unrelated"},
		report.Notice{Code: report.NoticeTakeoverPending, Message: message},
	)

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
				if reports.Add(1) == 3 { // the command has processed two
					complete()
				}
				return status, nil
			},
		},
		{
			Method: "DELETE",
			Path:   "/peer/{id}",
			Handle: func(context.Context, *api.Request) (any, error) {
				<-pending.Done()
				return routerclient.RemovedPeer{}, nil
			},
		},
	})()

	var stderr bytes.Buffer
	a := newApp()
	a.stdout, a.stderr = io.Discard, &stderr
	code := a.run(ctx, []string{"rmpeer", "--run-dir", dir, "host3"})
	if got := stderr.String(); code != 0 || strings.Count(got, "\n") != 2 || !strings.HasSuffix(got, "weft: "+message+"\n") {
		t.Errorf("exit status %d, stderr %q; want the note and then %q, once each", code, got, message)
	}
}

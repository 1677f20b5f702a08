package attach

import (
	"context"
	"errors"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"
)

// Docker logs an error if it cannot deliver its response.
func TestPreemptedInspectionStaysOpen(t *testing.T) {
	h := joined(t)
	ctx, preempt := context.WithCancelCause(t.Context())
	defer preempt(nil)
	returned := make(chan struct{})
	hungUp := make(chan bool, 1)
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, q *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		if strings.HasSuffix(q.URL.Path, "/_ping") {
			return
		}
		preempt(errPreempted)
		<-returned
		select {
		case <-q.Context().Done():
			hungUp <- true
		case <-time.After(100 * time.Millisecond):
			hungUp <- false
		}
	}))
	server.Listener.Close()
	var err error
	if server.Listener, err = net.Listen("unix", h.socket); err != nil {
		t.Fatal(err)
	}
	server.Start()
	defer server.Close()

	_, err = inspectToEnd(ctx, h.opts.Docker, engineID)
	close(returned)
	if !errors.Is(err, errPreempted) {
		t.Fatalf("the inspection returned %v, want errPreempted", err)
	}
	if <-hungUp {
		t.Error("the request was closed before Docker responded")
	}
}

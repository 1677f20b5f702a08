package webui

import (
	"errors"
	"io"
	"net/http"
	"slices"
	"testing"

	"weft/api"
	"weft/api/report"
)

func TestWatchersAreLimited(t *testing.T) {
	routes := Routes(func() report.Report { return report.Report{} }, nil)
	watch := routes[slices.IndexFunc(routes, func(r api.Route) bool { return r.Path == "/page/watch" })].Handle
	var last any
	for range maxStreams {
		var err error
		if last, err = watch(t.Context(), nil); err != nil {
			t.Fatal(err)
		}
	}

	_, err := watch(t.Context(), nil)
	if e, ok := errors.AsType[*api.Error](err); !ok || e.HTTPStatus != http.StatusServiceUnavailable {
		t.Fatalf("beyond the limit: %v", err)
	}

	_ = last.(api.Stream)(t.Context(), func(any) error { return io.ErrClosedPipe })
	if _, err := watch(t.Context(), nil); err != nil {
		t.Errorf("after a client has left: %v", err)
	}
}

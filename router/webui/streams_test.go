package webui

import (
	"errors"
	"io"
	"net/http"
	"testing"

	"weft/api"
)

func TestWatchersAreLimited(t *testing.T) {
	watchers := make(streamSlots, maxStreams)
	watch := func() (any, error) {
		return watchers.admitStream(watchViewModel(func() viewModel { return viewModel{} }))
	}
	var last any
	for range maxStreams {
		var err error
		if last, err = watch(); err != nil {
			t.Fatal(err)
		}
	}

	_, err := watch()
	if e, ok := errors.AsType[*api.Error](err); !ok || e.HTTPStatus != http.StatusServiceUnavailable {
		t.Fatalf("beyond the limit: %v", err)
	}

	_ = last.(api.Stream)(t.Context(), func(any) error { return io.ErrClosedPipe })
	if _, err := watch(); err != nil {
		t.Errorf("after a client has left: %v", err)
	}
}

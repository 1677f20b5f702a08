package router

import (
	"errors"
	"testing"
)

// The client must repeat such a request with the successor, which would otherwise keep running.
func TestStopAndResetAreRefusedDuringARestart(t *testing.T) {
	r := newRouter(t)
	r.exit.switchingMesh.Store(true)
	_, resetErr := r.reset(t.Context(), true)
	for _, err := range []error{r.stop(t.Context()), resetErr} {
		if !errors.Is(err, ErrRestart) || err.Error() != ErrRestart.Error() {
			t.Errorf("got %v, want exactly the text of ErrRestart", err)
		}
	}
}

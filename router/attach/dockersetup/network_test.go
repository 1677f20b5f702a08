package dockersetup

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"weft/docker"
)

// runningDocker is a driver whose Docker answers.
type runningDocker struct{ Driver }

func (runningDocker) DockerIsUp() bool { return true }

// Removing the default network makes the router create it again. A reset right afterwards must not leave it behind.
func TestRemoveDuringCreation(t *testing.T) {
	const network = `{"Name": "weft", "Id": "1", "Driver": "weft"}`
	var exists atomic.Bool
	creating := make(chan struct{}, 2)
	removed := make(chan struct{})
	engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		w.Header().Set("Content-Type", "application/json")
		switch path := r.URL.Path; {
		case strings.HasSuffix(path, "/_ping"):
		case strings.HasSuffix(path, "/networks/create"):
			creating <- struct{}{}
			// A Remove that does not wait gets the time to finish.
			select {
			case <-removed:
			case <-time.After(200 * time.Millisecond):
			}
			exists.Store(true)
			fmt.Fprint(w, network)
		case r.Method == http.MethodDelete:
			exists.Store(false)
		case strings.HasSuffix(path, "/networks") && exists.Load():
			fmt.Fprint(w, "["+network+"]")
		case strings.HasSuffix(path, "/networks"), strings.HasSuffix(path, "/containers/json"):
			fmt.Fprint(w, "[]")
		case exists.Load():
			fmt.Fprint(w, network)
		default:
			http.Error(w, `{"message": "no such network"}`, http.StatusNotFound)
		}
	}))
	defer engine.Close()

	client, err := docker.New(docker.Options{Host: "tcp://" + engine.Listener.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	nw := NewNetwork(NetworkOptions{
		Log:    slog.New(slog.NewTextHandler(t.Output(), nil)),
		Docker: client,
		Driver: runningDocker{},
		Space:  defaultSpace{},
	})

	go func() {
		defer close(removed)
		<-creating
		nw.Remove(t.Context())
	}()
	nw.ensureDefault(t.Context())
	<-removed
	// The router calls create again after Docker's event for the removal.
	nw.ensureDefault(t.Context())
	if exists.Load() {
		t.Error("the network weft exists after Remove")
	}
}

package docker

import (
	"context"
	"net/http"
	"path/filepath"
	"slices"
	"testing"
	"time"
)

// watcher runs Watch and collects its events.
type watcher struct {
	t      *testing.T
	events chan Event
}

func watch(t *testing.T, c *Client) *watcher {
	w := &watcher{t: t, events: make(chan Event, 1000)}
	ctx, cancel := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() { done <- c.Watch(ctx, func(e Event) { w.events <- e }) }()
	t.Cleanup(func() {
		cancel()
		if err := <-done; err != nil {
			t.Errorf("Watch returned %v after cancellation, want nil", err)
		}
	})
	return w
}

// next expects these events in this order, with no others before them.
func (w *watcher) next(want ...Event) {
	w.t.Helper()
	for _, want := range want {
		select {
		case got := <-w.events:
			if got != want {
				w.t.Fatalf("got %v %.12s, want %v %.12s", got.Kind, got.Container, want.Kind, want.Container)
			}
		case <-time.After(30 * time.Second):
			w.t.Fatalf("no event; want %v %.12s", want.Kind, want.Container)
		}
	}
}

func TestWatch(t *testing.T) {
	e := newFakeEngine(t)
	w := watch(t, newClient(t, e.socket))
	w.next(Event{Kind: Connected})

	web := e.run(fakeContainer{Name: "web"})
	e.log("container", "exec_die", web.ID)
	e.log("network", "destroy", web.ID)
	e.log("network", "connect", web.ID)
	e.log("container", "create", web.ID)
	e.log("container", "pause", web.ID)
	e.change(web, "rename", func() { web.Name = "www" })
	e.change(web, "health_status: unhealthy", func() { web.Health = "unhealthy" })
	e.die(web)
	e.run(*web)
	e.die(web)
	e.remove(web)
	w.next(Event{Started, web.ID, Service{}}, Event{Kind: NetworksChanged})
	w.next(Event{Renamed, web.ID, Service{}}, Event{Health, web.ID, Service{}}, Event{Died, web.ID, Service{}}, Event{Started, web.ID, Service{}}, Event{Died, web.ID, Service{}}, Event{Removed, web.ID, Service{}})
}

// A broken stream, a crashed daemon and a daemon that is down at first each produce one Lost and then Connected.
// Changes in the meantime are found by listing the containers.
func TestWatchReconnects(t *testing.T) {
	e := newFakeEngine(t)
	c := newClient(t, e.socket)
	e.stop()
	w := watch(t, c)
	w.next(Event{Kind: Lost})
	e.set(func() { e.max = "1.40" })
	e.start(t)
	w.next(Event{Kind: Connected})

	web := e.run(fakeContainer{Name: "web"})
	w.next(Event{Started, web.ID, Service{}})
	// Without this, a quick reconnection may replay the start event.
	e.set(func() { e.memory = nil })
	e.cut()
	w.next(Event{Kind: Lost}, Event{Kind: Connected})

	e.stop()
	w.next(Event{Kind: Lost})
	e.die(web)
	db := e.run(fakeContainer{Name: "db"})
	e.set(func() { e.min, e.max, e.memory = "1.44", "1.52", nil })
	e.start(t)
	w.next(Event{Kind: Connected})
	if got, err := c.List(t.Context()); err != nil || len(got) != 1 || got[0].ID != db.ID {
		t.Errorf("List after reconnecting = %+v, %v; want only db", got, err)
	}
	e.remove(web)
	w.next(Event{Removed, web.ID, Service{}})
}

// Docker responds to a subscription before it takes effect. Events in between must not be missed.
func TestWatchMissesNothing(t *testing.T) {
	e := newFakeEngine(t)
	c := newClient(t, e.socket)
	inGap, goOn := make(chan struct{}), make(chan struct{})
	e.gap = func() { close(inGap); <-goOn }

	w := watch(t, c)
	<-inGap
	w.next(Event{Kind: Connected})
	listed, err := c.List(t.Context())
	if err != nil || len(listed) != 0 {
		t.Errorf("List = %v, %v; want no containers", listed, err)
	}

	// The container starts after the listing, and before the subscription takes effect.
	web := e.run(fakeContainer{Name: "web"})
	close(goOn)
	w.next(Event{Started, web.ID, Service{}})
}

// A daemon that the library cannot talk to is not reported as Connected, and Watch does not retry in a tight loop.
func TestWatchBacksOffWhenRejected(t *testing.T) {
	e := newFakeEngine(t)
	asked := make(chan time.Time, 1000)
	e.intercept = func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.24")
		asked <- time.Now()
	}

	w := watch(t, newClient(t, e.socket))
	w.next(Event{Kind: Lost})
	first := <-asked
	for range 2 {
		<-asked
	}
	if d := (<-asked).Sub(first); d < 7*minRetry {
		t.Errorf("four attempts within %v", d)
	}

	e.set(func() { e.intercept = nil })
	w.next(Event{Kind: Connected})
}

func TestWatchStopsWhileDockerIsDown(t *testing.T) {
	c := newClient(t, filepath.Join(t.TempDir(), "none.sock"))
	ctx, cancel := context.WithCancel(t.Context())
	var got []Event
	if err := c.Watch(ctx, func(e Event) { got = append(got, e); cancel() }); err != nil {
		t.Error(err)
	}
	if !slices.Equal(got, []Event{{Kind: Lost}}) {
		t.Errorf("events = %v, want only Lost", got)
	}
}

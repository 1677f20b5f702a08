package attach

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"weft/api/routerclient"
	"weft/internal/event"
)

// eventLog records the events that are reported through it.
type eventLog struct {
	slog.Handler
	events []string
}

func (l *eventLog) Record(c event.Change) {
	l.events = append(l.events, strings.TrimSpace(c.Code+" "+c.Name+" "+c.Detail))
}

// A request that changes nothing has no event.
func TestEventsOfAContainer(t *testing.T) {
	h := newRealHost(t)
	log := &eventLog{Handler: slog.DiscardHandler}
	h.opts.Log = slog.New(log)
	key := dockerID("c1")
	h.engine.pids[key] = h.process()
	for _, req := range []Request{
		{Addrs: []string{"ip:10.32.0.1/12"}},
		{Addrs: []string{"ip:10.32.0.1/12"}},
		{Allow: new("app:80")},
		{Allow: new("app:80")},
		{Addrs: []string{"ip:10.32.0.2/12"}},
		{RemoveAllow: true},
	} {
		req.Container = "c1"
		if _, err := h.Attach(t.Context(), req); err != nil {
			t.Fatal(err)
		}
	}
	// The event has the container's name, even if the user has given its ID.
	detach := routerclient.DetachRequest{Container: key[:4], Addrs: []string{"ip:10.32.0.2/12"}}
	if _, err := h.postDetach(t.Context(), detach); err != nil {
		t.Fatal(err)
	}
	if err := h.watcher.syncContainer(t.Context(), key); err != nil {
		t.Fatal(err)
	}
	h.handleExit(key)
	h.handleExit(key)

	want := []string{
		"container-start c1 10.32.0.1",
		"rules-change c1 allows app:80 (was: open to all)",
		"container-connect c1 now has 10.32.0.1 10.32.0.2; allows app:80",
		"rules-change c1 open to all (was: allows app:80)",
		"container-disconnect c1 10.32.0.2",
		"container-stop c1",
	}
	if !slices.Equal(log.events, want) {
		t.Errorf("got\n%s", strings.Join(log.events, "\n"))
	}
}

func TestEventsOfHealth(t *testing.T) {
	states := map[string]*attachment{
		"starting":  {Key: dockerID("c1"), Name: "db", Readiness: readiness{Pending: true}},
		"healthy":   {Key: dockerID("c1"), Name: "db"},
		"unhealthy": {Key: dockerID("c1"), Name: "db", Unhealthy: true},
	}
	for before, previous := range states {
		for after, current := range states {
			log := &eventLog{Handler: slog.DiscardHandler}
			current.logHealth(slog.New(log), previous)

			var want []string
			if after != before && after != "starting" {
				want = []string{"container-" + after + " db"}
			}
			if !slices.Equal(log.events, want) {
				t.Errorf("from %s to %s: got %q, want %q", before, after, log.events, want)
			}
		}
	}
}

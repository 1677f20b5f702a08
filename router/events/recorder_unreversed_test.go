package events

import (
	"log/slog"
	"slices"
	"testing"

	"weft/internal/event"
)

func TestUnreversedAfterRestart(t *testing.T) {
	dir, log := t.TempDir(), slog.New(slog.DiscardHandler)
	earlier := New(dir, log)
	for _, change := range [][2]string{
		{event.ServiceLost, "web"}, {event.ServiceReturn, "web"},
		{event.ServiceLost, "db"}, {event.ServiceReturn, "db"}, {event.ServiceLost, "db"},
		{event.ContainerStop, "job"},
	} {
		earlier.Record(event.Of(change[0], change[1], ""))
	}
	if err := earlier.flush(); err != nil {
		t.Fatal(err)
	}

	r := New(dir, log)
	r.Load()
	if got := r.Unreversed(event.ServiceLost, event.ServiceReturn); !slices.Equal(got, []string{"db"}) {
		t.Errorf("got %q, want only db", got)
	}
}

package docker

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/moby/moby/api/types/events"
	"golang.org/x/sys/unix"
)

// Hung mounts cost one timeout and one goroutine each, however often they are listed, and hold up no other path.
func TestHungMounts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var hungCalls atomic.Int32
		recovered := make(chan struct{})
		probes := pathProbes{open: func(path string) error {
			if path != "/local" {
				hungCalls.Add(1)
				<-recovered
			}
			return nil
		}}

		began := time.Now()
		for range 3 {
			first, second, local := probes.start("/nfs/1"), probes.start("/nfs/2"), probes.start("/local")
			if !errors.Is(first.wait(), unix.ETIMEDOUT) || !errors.Is(second.wait(), unix.ETIMEDOUT) {
				t.Error("a hung mount has a result")
			}
			if err := local.wait(); err != nil {
				t.Errorf("another directory: %v", err)
			}
		}
		if took := time.Since(began); took != probeTimeout || hungCalls.Load() != 2 {
			t.Errorf("three listings took %v and %d calls, want %v and 2", took, hungCalls.Load(), probeTimeout)
		}

		close(recovered)
		synctest.Wait()
		if err := probes.start("/nfs/1").wait(); err != nil {
			t.Errorf("after the mount has recovered: %v", err)
		}
	})
}

func volumeEvent(action events.Action, name string) events.Message {
	return events.Message{Type: events.VolumeEventType, Action: action, Actor: events.Actor{ID: name}}
}

// Docker lacks every volume here, as when it has started on an empty data directory.
func TestOnlyAnEventEndsANamedVolume(t *testing.T) {
	c := clientOf(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, `{"message": "no such volume"}`, http.StatusNotFound)
	})
	for _, message := range []events.Message{
		volumeEvent(events.ActionDestroy, "removed"),
		volumeEvent(events.ActionDestroy, "recreated"),
		volumeEvent(events.ActionCreate, "recreated"),
		{Type: events.NetworkEventType, Action: events.ActionDestroy, Actor: events.Actor{ID: "namesake"}},
	} {
		c.removedVolumes.recordEvent(message)
	}

	for source, want := range map[string]bool{
		"removed":               false,
		"recreated":             true,
		"namesake":              true,
		"/missing":              true,
		strings.Repeat("a", 64): false,
	} {
		if got := c.KeepsData(t.Context(), source); got != want {
			t.Errorf("%s keeps data: %v, want %v", source, got, want)
		}
	}
}

func TestRemovedVolumesAreBounded(t *testing.T) {
	var removed removedVolumes
	for i := range maxRemovedVolumes + 1 {
		removed.recordEvent(volumeEvent(events.ActionDestroy, fmt.Sprint(i)))
	}
	if removed.has("0") || !removed.has("1") || len(removed.names) != maxRemovedVolumes {
		t.Errorf("%d volumes are remembered, from %s on", len(removed.names), removed.names[0])
	}
}

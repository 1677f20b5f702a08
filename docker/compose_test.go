package docker

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/moby/moby/api/types/events"
)

func TestServiceContainersHaveState(t *testing.T) {
	for mount, want := range map[string]bool{
		`"Type": "volume", "RW": true, "Destination": "/cache"`:     true,
		`"Type": "volume", "Destination": "/data"`:                  false,
		`"Type": "bind", "RW": true, "Destination": "/data"`:        true,
		`"Type": "bind", "Destination": "/data"`:                    false,
		`"Type": "bind", "RW": true, "Destination": "/etc/db.conf"`: false,
		`"Type": "tmpfs", "RW": true, "Destination": "/data"`:       false,
	} {
		server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Api-Version", "1.44")
			w.Header().Set("Content-Type", "application/json")
			switch {
			case strings.HasSuffix(r.URL.Path, "/containers/json"):
				fmt.Fprintf(w, `[{"Id": "db", "ImageID": "store", "State": "created", "Mounts": [{%s}]},
					{"Id": "hook", "Labels": {"com.docker.compose.hook": "pre_start"}}]`, mount)
			case strings.HasSuffix(r.URL.Path, "/images/store/json"):
				fmt.Fprint(w, `{"Config": {"Volumes": {"/data/": {}}}}`)
			}
		}))
		t.Cleanup(server.Close)
		c, err := New(Options{Host: "tcp://" + server.Listener.Addr().String()})
		if err != nil {
			t.Fatal(err)
		}

		got, err := c.ServiceContainers(t.Context(), "", false)
		if err != nil || len(got) != 1 || got[0].HasState != want || !got[0].New {
			t.Errorf("with %s: got %+v, %v, want one new container with HasState = %v", mount, got, err, want)
		}
	}
}

func TestEventNamesItsProject(t *testing.T) {
	actor := events.Actor{ID: "db", Attributes: map[string]string{projectLabel: "shop"}}
	got, _ := toEvent(events.Message{Type: events.ContainerEventType, Action: "destroy", Actor: actor})
	if want := (Event{Removed, "db", "shop"}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

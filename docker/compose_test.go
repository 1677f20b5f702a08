package docker

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync/atomic"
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

		got, err := c.ServiceContainers(t.Context(), Service{}, false)
		if err != nil || len(got) != 1 || got[0].HasState != want || !got[0].New {
			t.Errorf("with %s: got %+v, %v, want one new container with HasState = %v", mount, got, err, want)
		}
	}
}

func TestEventNamesItsService(t *testing.T) {
	actor := events.Actor{ID: "db", Attributes: map[string]string{projectLabel: "shop", serviceLabel: "db"}}
	got, _ := toEvent(events.Message{Type: events.ContainerEventType, Action: "destroy", Actor: actor})
	if want := (Event{Removed, "db", Service{"shop", "db"}}); got != want {
		t.Errorf("got %+v, want %+v", got, want)
	}
}

// clientOf returns a client of a Docker daemon that answers with handle.
func clientOf(t *testing.T, handle http.HandlerFunc) *Client {
	t.Helper()
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Api-Version", "1.44")
		w.Header().Set("Content-Type", "application/json")
		if !strings.HasSuffix(r.URL.Path, "/_ping") {
			handle(w, r)
		}
	}))
	t.Cleanup(server.Close)
	c, err := New(Options{Host: "tcp://" + server.Listener.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

// An image that was removed does not fail the list, but a failed list must not pass for an empty one.
func TestServiceContainersWhenDockerFails(t *testing.T) {
	c := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if !strings.Contains(r.URL.Query().Get("filters"), "created") {
			http.Error(w, `{"message": "broken"}`, http.StatusInternalServerError)
			return
		}
		fmt.Fprint(w, `[{"Id": "db", "ImageID": "gone", "Mounts": [{"Type": "bind", "RW": true, "Destination": "/d"}]}]`)
	})
	if got, err := c.ServiceContainers(t.Context(), Service{}, true); err != nil || len(got) != 1 || got[0].HasState {
		t.Errorf("new containers: %+v, %v; want one without state", got, err)
	}
	if got, err := c.ServiceContainers(t.Context(), Service{}, false); err == nil {
		t.Errorf("a failed list returns %+v, and no error", got)
	}
}

func TestEndpointOwner(t *testing.T) {
	c := clientOf(t, func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{"Containers": {"1": {"Name": "web", "EndpointID": "a"}, "2": {"Name": "db", "EndpointID": "b"}}}`)
	})
	for endpoint, want := range map[string]string{"a": "web", "b": "db", "c": ""} {
		if got := c.EndpointOwner(t.Context(), "net", endpoint); got != want {
			t.Errorf("endpoint %s belongs to %q, want %q", endpoint, got, want)
		}
	}
}

// Each listed container costs Docker time, so Docker must do the filtering, and inspect each image only once.
func TestServiceContainersAskForLittle(t *testing.T) {
	var query atomic.Value
	var inspections atomic.Int32
	c := clientOf(t, func(w http.ResponseWriter, r *http.Request) {
		if strings.Contains(r.URL.Path, "/images/") {
			inspections.Add(1)
			fmt.Fprint(w, `{"Config": {"Volumes": {"/d": {}}}}`)
			return
		}
		query.Store(r.URL.Query().Get("filters"))
		fmt.Fprint(w, `[{"Id": "db", "ImageID": "store", "Mounts": [{"Type": "bind", "RW": true, "Destination": "/d"}]}]`)
	})

	const noOneOffs = "com.docker.compose.oneoff=False"
	for only, want := range map[Service][]string{
		{}:             {noOneOffs},
		{"shop", "db"}: {noOneOffs, projectLabel + "=shop", serviceLabel + "=db"},
	} {
		if got, err := c.ServiceContainers(t.Context(), only, false); err != nil || len(got) != 1 || !got[0].HasState {
			t.Fatalf("%v: got %+v, %v; want one container with state", only, got, err)
		}
		var filters map[string]map[string]bool
		err := json.Unmarshal([]byte(query.Load().(string)), &filters)
		if got := slices.Sorted(maps.Keys(filters["label"])); err != nil || !slices.Equal(got, want) {
			t.Errorf("%v: the labels are %v (%v), want %v", only, got, err, want)
		}
	}
	if n := inspections.Load(); n != 1 {
		t.Errorf("the image was inspected %d times, want once", n)
	}
}

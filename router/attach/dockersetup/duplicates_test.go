package dockersetup

import (
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"

	"weft/docker"
)

func TestCreateBesideAnUndecodableNetwork(t *testing.T) {
	const own = `{"Name":"shop","Id":"1","Driver":"weft"}`
	for config, wantNotices := range map[string]int{
		`"IPRange":"192.168.1.64/26"`: 1,
		`"IPRange":"192.168.1.64"`:    1,
		`"Gateway":"router"`:          1,
		`"Gateway":53`:                0, // a value of the wrong type fails the list
	} {
		var created atomic.Bool
		engine := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			w.Header().Set("Api-Version", "1.41")
			w.Header().Set("Content-Type", "application/json")
			switch path := r.URL.Path; {
			case strings.HasSuffix(path, "/_ping"):
			case strings.HasSuffix(path, "/networks/create"):
				created.Store(true)
				fmt.Fprint(w, `{"Id":"3"}`)
			case strings.Contains(r.FormValue("filters"), "weft"):
				fmt.Fprintf(w, "[%s]", own)
			case strings.HasSuffix(path, "/networks"):
				fmt.Fprintf(w, `[%s,{"Name":"shop","Id":"2","Driver":"null","IPAM":{"Config":[{%s}]}}]`, own, config)
			default:
				http.Error(w, `{"message": "no such network"}`, http.StatusNotFound)
			}
		}))
		t.Cleanup(engine.Close)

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

		nw.ensureDefault(t.Context())
		if !created.Load() {
			t.Fatalf("with %s, the network weft was not created", config)
		}
		if got := *nw.duplicateNotices.Load(); len(got) != wantNotices {
			t.Errorf("with %s, the notices are %v, want %d", config, got, wantNotices)
		}
	}
}

package catalog

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/router/payload"
)

const secret = "traefik.http.middlewares.m.basicauth.users=root:HASH"

// withSecret returns a fixture whose api has a secret label, and in which inShop may not read labels.
func withSecret() *fixture {
	f := newFixture()
	f.opts.State = func() State {
		s := f.state()
		s.Tags["2"][0].List = append(s.Tags["2"][0].List, secret)
		s.Tags["2"] = append(s.Tags["2"], payload.Tags{
			Container: "c3",
			Service:   "files",
			List:      append(payload.TagOrigin{Name: "files", Owner: "c2", Port: 80}.Tags(), tagEnabled, secret),
		})
		return s
	}
	f.withoutLabels = inShop
	return f
}

func TestLabelsAreOnlyForReaders(t *testing.T) {
	f := withSecret()
	// Both clients are in the same subnet, so that they would share a view.
	f.subnets[inBoth] = f.subnets[inShop]

	for _, path := range []string{
		"catalog/services", "catalog/service/api", "health/service/api", "health/service/files", "health/state/any",
	} {
		if body := f.request(t.Context(), inBoth, "GET", path).Body.String(); !strings.Contains(body, secret) {
			t.Errorf("%s for Traefik: got %s", path, body)
		}
		body := f.request(t.Context(), inShop, "GET", path).Body.String()
		if strings.Contains(body, "HASH") || strings.Contains(body, tagEnabled) || !strings.Contains(body, tagDisabled) {
			t.Errorf("%s for another client: got %s", path, body)
		}
	}

	// A filter must not confirm a guess.
	if body := f.request(t.Context(), inShop, "GET", "health/service/api?tag="+secret).Body.String(); body != "[]\n" {
		t.Errorf("a filter by the secret: got %s", body)
	}
}

func TestWatcherLearnsThatItGainsLabels(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := withSecret()
		before := f.request(t.Context(), inShop, "GET", "agent/self").Header().Get("X-Consul-Index")
		done := f.watch(t, inShop, "catalog/services?stale")
		f.change(func() { f.withoutLabels = "" })

		select {
		case w := <-done:
			if w.Header().Get("X-Consul-Index") == before || !strings.Contains(w.Body.String(), secret) {
				t.Errorf("got %v and %s", w.Header(), w.Body)
			}
		default:
			t.Error("the query still blocks")
		}
	})
}

func list(f *fixture, client, agent, query string) string {
	r := httptest.NewRequest(http.MethodGet, "/v1/catalog/services"+query, nil)
	r.RemoteAddr = client + ":1234"
	r.Header.Set("User-Agent", agent)
	w := httptest.NewRecorder()
	f.ServeHTTP(w, r)
	return w.Body.String()
}

func TestTraefikWithoutLabelsRaisesNotice(t *testing.T) {
	const goClient = "Go-http-client/1.1"
	for _, c := range []struct {
		name, client, agent, query string
		want                       int
	}{
		{"Traefik", inShop, goClient, "", 1},
		{"Traefik with endpointWaitTime", inShop, goClient, "?wait=15000ms", 1},
		{"Traefik on a network without labels", inBlog, goClient, "", 0},
		{"Prometheus", inShop, "Prometheus/2.53.0", "?stale=&wait=120000ms", 0},
		{"consul-template", inShop, goClient, "?stale=&wait=60000ms", 0},
		{"a blocking query", inShop, goClient, "?index=1", 0},
		{"wget", inShop, "Wget", "", 0},
		{"no container", unknown, goClient, "", 0},
	} {
		f := withSecret()
		f.withoutLabels = c.client
		// The sidecar's owner is on both networks.
		if c.client == inBlog {
			f.opts.State = f.state
		}
		list(f, c.client, c.agent, c.query)
		notices := f.Notices()
		if len(notices) != c.want || strings.Contains(fmt.Sprint(notices), "HASH") {
			t.Errorf("%s: got %v, want %d notices", c.name, notices, c.want)
		}

		f.withoutLabels = ""
		if notices := f.Notices(); len(notices) > 0 {
			t.Errorf("%s, with the label: got %v", c.name, notices)
		}
	}
}

// After an upgrade, Traefik must not lose its routes while its container waits for the first inspection.
func TestTraefikWaitsForItsInspection(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := withSecret()
		inspectedAt := time.Now().Add(labelsTimeout / 2)
		f.opts.Client = func(a netip.Addr) Client {
			client := f.clientAt(a)
			client.Pending = time.Now().Before(inspectedAt)
			client.ReadsLabels = !client.Pending
			return client
		}
		if body := list(f, inShop, "Go-http-client/1.1", ""); !strings.Contains(body, secret) {
			t.Errorf("got %s", body)
		}
	})
}

package healthcheck

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

func TestParse(t *testing.T) {
	for text, want := range map[string]string{
		"tcp:5432":            "tcp:5432",
		"http:80":             "http:80/",
		"http:80/a%20b?c=d/e": "http:80/a%20b?c=d/e",
		"":                    "expected tcp:PORT or http:PORT/PATH",
		"tcp:0":               "expected",
		"tcp:65536":           "expected",
		"tcp:80/":             "expected",
		"https:443/":          "expected",
		"http://example.com/": "expected",
		"http:80/a b":         "percent-encoded",
		"http:80/%zz":         "percent-encoded",
		"http:80/a#b":         "percent-encoded",
		"http:80/" + strings.Repeat("a", maxCheckLen): "limited to 256 bytes",
	} {
		c, err := Parse(text)
		if (err == nil && c.String() != want) || (err != nil && !strings.Contains(err.Error(), want)) {
			t.Errorf("%q: %v, %v; want %s", text, c, err, want)
		}
	}
}

// A check that is accepted can be stored and read again, and its path cannot change the request's host.
func FuzzParse(f *testing.F) {
	for _, s := range []string{"tcp:1", "http:80//other/", "http:80/@other?x", "http:080", "http:80/\r\n",
		"http:80" + strings.Repeat("/", maxCheckLen-7)} {
		f.Add(s)
	}

	f.Fuzz(func(t *testing.T, text string) {
		c, err := Parse(text)
		if err != nil {
			return
		}
		if again, err := Parse(c.String()); err != nil || again != c {
			t.Errorf("%q is stored as %q: %v", text, c, err)
		}
		if req, err := http.NewRequest(http.MethodGet, "http://target:1"+c.path, nil); err != nil || req.Host != "target:1" {
			t.Errorf("%q: request %v, %v", text, req, err)
		}
	})
}

func TestProbe(t *testing.T) {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch host, _, _ := net.SplitHostPort(r.Host); {
		case host != "api.weft.local":
			w.WriteHeader(http.StatusMisdirectedRequest)
		case r.URL.RequestURI() == "/ok?full=1":
		case r.URL.Path == "/moved":
			http.Redirect(w, r, "/broken", http.StatusFound)
		case r.URL.Path == "/endless":
			_ = http.NewResponseController(w).Flush()
			<-r.Context().Done()
		case r.URL.Path == "/verbose":
			w.Header().Set("Padding", strings.Repeat("x", 2*maxHeaderBytes))
		case r.URL.Path == "/silent":
			<-r.Context().Done()
		default:
			w.WriteHeader(http.StatusServiceUnavailable)
		}
	}))
	defer server.Close()
	at := server.Listener.Addr().(*net.TCPAddr).AddrPort()
	target := Target{Name: "api.weft.local.", Addr: at.Addr()}
	probe := func(path string, within time.Duration) string {
		return Check{at.Port(), path}.probe(t.Context(), target, within)
	}

	for path, want := range map[string]string{
		"":           "",
		"/ok?full=1": "",
		"/moved":     "", // not followed
		"/endless":   "",
		"/broken":    "HTTP status 503",
		"/verbose":   "exceeded",
	} {
		if got := probe(path, time.Minute); (got == "") != (want == "") || !strings.Contains(got, want) {
			t.Errorf("%q: %q, want %q", path, got, want)
		}
	}

	if got := probe("/silent", 50*time.Millisecond); got != "no response within 50ms" {
		t.Errorf("a silent server: %q", got)
	}

	target.Addr = netip.MustParseAddr("127.0.0.2") // the server does not listen there
	if got := probe("", time.Minute); got != "connect: connection refused" {
		t.Errorf("a closed port: %q", got)
	}
}

func TestVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const results = "+--+----+-" // of successive probes
		var changes []string
		probes := 0
		m := NewMonitor(func(_ Target, s Status) { changes = append(changes, fmt.Sprint(probes, s.Healthy)) })
		ctx, cancel := context.WithCancel(t.Context())
		m.probe = func(Check, context.Context, Target, time.Duration) string {
			probes++
			if probes == len(results) {
				cancel()
			}
			return strings.Trim(results[probes-1:probes], "+")
		}

		m.Set(Target{Name: "a"}, Status{Check: Check{port: 1}})
		_ = m.Run(ctx)
		if want := []string{"1 true", "7 false", "9 true"}; !slices.Equal(changes, want) {
			t.Errorf("changes %q, want %q", changes, want)
		}
	})
}

// Requests and the periodic probes share one limit, and a result for a removed target is discarded.
func TestConcurrency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		monitor := NewMonitor(func(tg Target, _ Status) { t.Errorf("removed target %v changed", tg) })
		var started atomic.Int32
		finish := make(chan struct{})
		monitor.probe = func(Check, context.Context, Target, time.Duration) string {
			started.Add(1)
			<-finish
			return ""
		}
		var targets []Target
		for i := range MaxTargets {
			targets = append(targets, Target{Name: fmt.Sprint(i)})
			monitor.Set(targets[i], Status{Check: Check{port: 1}})
		}

		go func() { _ = monitor.Run(t.Context()) }()
		go func() { _, _ = monitor.Try(t.Context(), Check{port: 2}, targets) }()
		synctest.Wait()
		if started.Load() != maxConcurrent {
			t.Errorf("%d probes run at a time", started.Load())
		}

		for _, tg := range targets {
			monitor.Set(tg, Status{})
		}
		close(finish)
		synctest.Wait()
		if started.Load() != 2*MaxTargets || len(monitor.All()) > 0 {
			t.Errorf("%d probes ran, and %d targets remain", started.Load(), len(monitor.All()))
		}
	})
}

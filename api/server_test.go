package api

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

// hinted is an error as other packages create them, without importing api.
type hinted struct{}

func (hinted) Error() string { return "address 10.32.0.9 is in use" }
func (hinted) Hint() string  { return "take another" }
func (hinted) Status() int   { return http.StatusConflict }

type body struct {
	Targets []string `json:"targets"`
	Replace bool     `json:"replace"`
}

func routes() []Route {
	return []Route{
		{"GET", "/both", true, func(_ context.Context, r *Request) (any, error) {
			if r.WantsJSON() {
				return map[string]any{"a": r.Query("a"), "b": r.QueryAll("b")}, nil
			}
			return "text " + r.Query("a"), nil
		}},
		{"GET", "/name/{container}/{ip}", true, func(_ context.Context, r *Request) (any, error) {
			return r.Path("container") + " " + r.Path("ip"), nil
		}},
		{"GET", "/token", false, func(context.Context, *Request) (any, error) { return "secret", nil }},
		{"GET", "/empty", true, func(context.Context, *Request) (any, error) { return "", nil }},
		{"GET", "/panic", true, func(context.Context, *Request) (any, error) { panic("boom") }},
		{"GET", "/unencodable", true, func(context.Context, *Request) (any, error) { return make(chan int), nil }},
		{"POST", "/connect", false, func(_ context.Context, r *Request) (any, error) {
			var b body
			if err := r.DecodeJSON(&b); err != nil {
				return nil, err
			}
			return b, nil
		}},
		{"POST", "/nothing", false, func(context.Context, *Request) (any, error) { return nil, nil }},
		{"POST", "/hinted", false, func(context.Context, *Request) (any, error) {
			return nil, fmt.Errorf("claim: %w", hinted{})
		}},
		{"POST", "/plain", false, func(context.Context, *Request) (any, error) {
			return nil, errors.Join(errors.New("one"), errors.New("two"))
		}},
	}
}

func TestResults(t *testing.T) {
	_, socket := start(t, Options{Routes: routes()})
	client := NewClient(socket)

	for _, tt := range []struct{ name, path, want string }{
		{"text", "/both?a=x%20y", "text x y"},
		{"escaped path parameters", "/name/netns:%2Frun%2Fnetns%2Fa/10.32.0.1", "netns:/run/netns/a 10.32.0.1"},
		{"empty text", "/empty", ""},
	} {
		t.Run(tt.name, func(t *testing.T) {
			got := "an earlier result"
			if err := client.Do(t.Context(), "GET", tt.path, nil, &got); err != nil {
				t.Fatalf("Do: %v", err)
			}
			if got != tt.want {
				t.Errorf("result = %q, want %q", got, tt.want)
			}
		})
	}

	t.Run("JSON", func(t *testing.T) {
		var got struct {
			A string
			B []string
		}
		if err := client.Do(t.Context(), "GET", "/both?a=1&b=2&b=3", nil, &got); err != nil {
			t.Fatalf("Do: %v", err)
		}
		if got.A != "1" {
			t.Errorf("A = %q, want \"1\"", got.A)
		}
		if want := []string{"2", "3"}; !slices.Equal(got.B, want) {
			t.Errorf("B = %v, want %v", got.B, want)
		}
	})

	t.Run("echoed body", func(t *testing.T) {
		sent := body{Targets: []string{"a"}, Replace: true}
		var got body
		if err := client.Do(t.Context(), "POST", "/connect", sent, &got); err != nil {
			t.Fatalf("Do: %v", err)
		}
		if !got.Replace {
			t.Error("Replace = false, want true")
		}
		if !slices.Equal(got.Targets, sent.Targets) {
			t.Errorf("Targets = %v, want %v", got.Targets, sent.Targets)
		}
	})

	t.Run("no content", func(t *testing.T) {
		var raw json.RawMessage
		if err := client.Do(t.Context(), "POST", "/nothing", nil, &raw); err != nil {
			t.Fatalf("Do: %v", err)
		}
		if len(raw) != 0 {
			t.Errorf("result = %q, want none", raw)
		}
	})
}

func TestErrors(t *testing.T) {
	_, socket := start(t, Options{Routes: routes()})
	client := NewClient(socket)
	big := map[string]string{"targets": strings.Repeat("x", MaxBody)}

	for _, test := range []struct {
		method, path string
		in           any
		code         int
		want, hint   string
	}{
		{"POST", "/hinted", nil, 409, "claim: address 10.32.0.9 is in use", "take another"},
		{"POST", "/plain", nil, 500, "one\ntwo", ""},
		{"GET", "/panic", nil, 500, "GET /panic: internal error", "bug in weft"},
		{"GET", "/unencodable", nil, 500, "encode response", ""},
		{"GET", "/nowhere", nil, 404, "there is no operation GET /nowhere", ""},
		{"DELETE", "/connect", nil, 404, "there is no operation DELETE /connect", ""},
		{"POST", "/connect", nil, 400, "request body is empty", ""},
		{"POST", "/connect", map[string]any{"target": 1}, 400, `unknown field "target"`, ""},
		{"POST", "/connect", json.RawMessage(`"x"`), 400, "parse request body", ""},
		{"POST", "/connect", big, 413, "larger than 1048576 bytes", ""},
	} {
		err := client.Do(t.Context(), test.method, test.path, test.in, nil)
		e, ok := errors.AsType[*Error](err)
		if !ok {
			t.Errorf("%s %s = %v, want an *Error", test.method, test.path, err)
			continue
		}
		if got := e.Status(); got != test.code {
			t.Errorf("%s %s: status = %v, want %v", test.method, test.path, got, test.code)
		}
		if !strings.Contains(e.Error(), test.want) {
			t.Errorf("%s %s: error = %q, want it to contain %q", test.method, test.path, e.Error(), test.want)
		}
		if !strings.Contains(e.Hint(), test.hint) {
			t.Errorf("%s %s: hint = %q, want it to contain %q", test.method, test.path, e.Hint(), test.hint)
		}
		if test.hint == "" && e.Hint() != "" {
			t.Errorf("%s %s: hint = %q, want none", test.method, test.path, e.Hint())
		}
	}
}

func TestOversizedInputIsRefused(t *testing.T) {
	_, socket := start(t, Options{Routes: routes()})
	post := func(in any) error { return NewClient(socket).Do(t.Context(), "POST", "/connect", in, nil) }

	if err := post(body{Targets: make([]string, maxListLen)}); err != nil {
		t.Errorf("a list at the limit: %v", err)
	}
	if err := post(body{Targets: make([]string, maxListLen+1)}); !strings.Contains(Describe(err), "limit is 1024") {
		t.Errorf("a list over the limit: %v", err)
	}

	err := post(map[string]int{strings.Repeat("é", 450_000) + "END": 1})
	if text := fmt.Sprint(err); len(text) > 1000 || !strings.HasPrefix(text, "parse request") ||
		!strings.HasSuffix(text, `END"`) || strings.ContainsRune(text, '\uFFFD') {
		t.Errorf("an error that quotes 900 kB has %d bytes: %.2000s", len(text), text)
	}

	// This client reads only after it has sent everything, and fails if it cannot.
	header := fmt.Sprintf("POST /connect HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: %d\r\n\r\n", 8*MaxBody)
	if got := exchange(t, "unix", socket, header+strings.Repeat(" ", 8*MaxBody)); !strings.HasPrefix(got, "HTTP/1.1 413 ") {
		t.Errorf("a body of 8 MiB: want status 413, got %q", got)
	}
}

func TestTrailingBodyIsRefused(t *testing.T) {
	_, socket := start(t, Options{Routes: routes()})
	got := exchange(t, "unix", socket, "POST /connect HTTP/1.1\r\nHost: x\r\nConnection: close\r\nContent-Length: 4\r\n\r\n{}{}")
	if !strings.HasPrefix(got, "HTTP/1.1 400 ") || !strings.Contains(got, "unexpected data after") {
		t.Errorf("want status 400 and \"unexpected data after\", got %s", got)
	}
}

// prime and attach rely on this: when a caller disconnects, its operation is canceled, whether or not it sent a body.
func TestClientDisconnectCancelsRequest(t *testing.T) {
	entered, cancelled := make(chan struct{}), make(chan struct{})
	wait := func(ctx context.Context, _ *Request) (any, error) {
		entered <- struct{}{}
		<-ctx.Done()
		cancelled <- struct{}{}
		return nil, ctx.Err()
	}
	_, socket := start(t, Options{Routes: []Route{{"GET", "/ring", false, wait}, {"POST", "/attach", false, wait}}})

	for _, in := range []any{nil, body{Replace: true}} {
		method, path := "GET", "/ring"
		if in != nil {
			method, path = "POST", "/attach"
		}

		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- NewClient(socket).Do(ctx, method, path, in, nil) }()
		await(t, entered)

		cancel()
		await(t, cancelled)
		if err := await(t, done); !errors.Is(err, context.Canceled) {
			t.Errorf("canceled request for %s returned %v, want context.Canceled", path, err)
		}
	}
}

// Stopping the server cancels the requests in progress.
func TestShutdownCancelsRequests(t *testing.T) {
	entered := make(chan struct{})
	socket := filepath.Join(t.TempDir(), "s")
	s, err := New(Options{
		Socket: socket,
		Routes: []Route{{"GET", "/ring", false, func(ctx context.Context, _ *Request) (any, error) {
			close(entered)
			<-ctx.Done()
			return nil, ctx.Err()
		}}},
	})
	if err != nil {
		t.Fatal(err)
	}

	ctx, cancel := context.WithCancel(t.Context())
	ran, called := make(chan error, 1), make(chan error, 1)
	go func() { ran <- s.Run(ctx) }()
	await(t, s.Ready())
	go func() { called <- NewClient(socket).Do(t.Context(), "GET", "/ring", nil, nil) }()
	await(t, entered)

	cancel()
	if e, ok := errors.AsType[*Error](await(t, called)); !ok || e.Status() != http.StatusServiceUnavailable || !strings.Contains(e.Error(), "router is stopping") {
		t.Errorf("request during shutdown = %v, want status 503 and \"router is stopping\"", e)
	}
	if err := await(t, ran); err != nil {
		t.Errorf("Run returned %v after cancellation, want nil", err)
	}
	if _, err := os.Lstat(socket); err == nil {
		t.Error("the socket's file is left")
	}
}

func TestHTTPServesOnlyReads(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0") // find a free port
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	l.Close()
	start(t, Options{Routes: routes(), HTTPAddr: addr})

	for _, test := range []struct {
		method, path, host string
		want               string
	}{
		{"GET", "/both?a=1", "127.0.0.1:6784", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "127.0.0.1", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "localhost:1", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "LOCALHOST", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "[::1]:6784", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "[::1]", "HTTP/1.1 200"},
		{"GET", "/metrics", "127.0.0.1", "HTTP/1.1 200"},
		{"GET", "/both?a=1", "rebound.example:6784", "HTTP/1.1 403"},
		{"GET", "/both?a=1", "localhost.rebound.example", "HTTP/1.1 403"},
		{"GET", "/both?a=1", "127.0.0.1.rebound.example", "HTTP/1.1 403"},
		{"GET", "/both?a=1", "192.168.48.11:6784", "HTTP/1.1 403"},
		{"GET", "/both?a=1", "", "HTTP/1.1 403"},
		{"GET", "/metrics", "rebound.example", "HTTP/1.1 403"},
		{"GET", "/nowhere", "rebound.example", "HTTP/1.1 403"},
		{"GET", "/token", "127.0.0.1", "HTTP/1.1 403"},
		{"POST", "/connect", "127.0.0.1", "HTTP/1.1 403"},
		{"POST", "/both", "127.0.0.1", "HTTP/1.1 404"},
	} {
		got := exchange(t, "tcp", addr, test.method+" "+test.path+" HTTP/1.1\r\nHost: "+test.host+"\r\nConnection: close\r\n\r\n")
		if !strings.HasPrefix(got, test.want) {
			t.Errorf("%s %s with host %q: %.60q, want %s", test.method, test.path, test.host, got, test.want)
		}
	}
}

func TestMetrics(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	addr := l.Addr().String()
	l.Close()
	_, socket := start(t, Options{
		Routes:      routes(),
		MetricsAddr: addr,
		Metrics: func() []Sample {
			return []Sample{
				{Name: "weft_peers", Help: "Peers, by state.", Labels: map[string]string{"state": "alive"}, Value: 3},
				{Name: "weft_peers", Help: "Peers, by state.", Labels: map[string]string{"state": "failed"}, Value: 1},
				{Name: "weft_sent_bytes_total", Help: "Bytes.", Counter: true, Value: 7},
			}
		},
	})

	var text string
	if err := NewClient(socket).Do(t.Context(), "GET", "/empty", nil, &text); err != nil {
		t.Fatal(err)
	}

	got := exchange(t, "tcp", addr, "GET /metrics HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n")
	for _, want := range []string{
		`weft_peers{state="alive"} 3`, `weft_peers{state="failed"} 1`, "# TYPE weft_sent_bytes_total counter",
		`weft_api_requests_total{code="200",operation="GET /empty"} 1`, "go_goroutines",
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %s in the metrics", want)
		}
	}

	const rebound = "GET /metrics HTTP/1.1\r\nHost: rebound.example\r\nConnection: close\r\n\r\n"
	if got := exchange(t, "tcp", addr, rebound); !strings.HasPrefix(got, "HTTP/1.1 403") {
		t.Errorf("a web page can read the metrics: %.40q", got)
	}
	if got := exchange(t, "tcp", addr, "GET /both HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n"); !strings.HasPrefix(got, "HTTP/1.1 404") {
		t.Errorf("metrics address serves more than metrics: %.40q", got)
	}
}

func TestNewRejectsInvalidOptions(t *testing.T) {
	for name, o := range map[string]Options{
		"public":  {Socket: "s", HTTPAddr: "0.0.0.0:6784"},
		"any":     {Socket: "s", HTTPAddr: ":6784"},
		"no port": {Socket: "s", HTTPAddr: "127.0.0.1"},
	} {
		if _, err := New(o); err == nil {
			t.Errorf("%s: New accepted the invalid options", name)
		}
	}
}

func TestAddressInUse(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	socket := filepath.Join(t.TempDir(), "s")
	s, err := New(Options{Socket: socket, HTTPAddr: l.Addr().String()})
	if err != nil {
		t.Fatal(err)
	}

	err = s.Run(t.Context())
	if e, ok := errors.AsType[*Error](err); !ok || !strings.Contains(e.Error(), "in use") || !strings.Contains(e.Hint(), "--http-addr") {
		t.Errorf("Run = %v, want \"in use\" with a hint that names --http-addr", err)
	}
	if _, err := os.Lstat(socket); err == nil {
		t.Error("the socket's file is left")
	}
}

// exchange sends one raw request and returns the whole response.
func exchange(t *testing.T, network, addr, request string) string {
	t.Helper()
	c, err := net.Dial(network, addr)
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()

	if _, err := io.WriteString(c, request); err != nil {
		t.Fatal(err)
	}
	b, err := io.ReadAll(bufio.NewReader(c))
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// Profiles are available only through the socket, not to every local user.
func TestProfilesRequireTheSocket(t *testing.T) {
	_, socket := start(t, Options{})
	var text string
	if err := NewClient(socket).Do(t.Context(), "GET", "/debug/pprof/goroutine?debug=1", nil, &text); err != nil || !strings.Contains(text, "goroutine profile") {
		t.Errorf("goroutine profile over the socket = %.80q, %v; want a profile", text, err)
	}

	_, reads := openHandlers(nil)
	w := httptest.NewRecorder()
	reads.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", "http://127.0.0.1/debug/pprof/goroutine?debug=1", nil))
	if w.Code != http.StatusNotFound {
		t.Errorf("on the loopback address: %d", w.Code)
	}
}

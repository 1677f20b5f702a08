package proxy

import (
	"bufio"
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
)

// served is a proxy in front of a fake Docker daemon.
type served struct {
	client  *http.Client
	socket  string
	stop    func()
	backend *record
}

// record is a backend that creates no networks.
type record struct {
	did    []string
	refuse string // a network that no container can be connected to
}

func (b *record) Endpoints(_ context.Context, cidrs string) ([]Endpoint, error) {
	return networks(cidrs)
}

func (b *record) Connect(_ context.Context, container string, e Endpoint) error {
	if e.Network == b.refuse {
		return errors.New("no room in " + e.Network)
	}
	b.did = append(b.did, "connect "+container+" "+e.Network)
	return nil
}

func (b *record) Remove(_ context.Context, container string) error {
	b.did = append(b.did, "remove "+container)
	return nil
}

func listen(t *testing.T, name string) (net.Listener, string) {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	l, err := net.Listen("unix", path)
	if err != nil {
		t.Fatal(err)
	}
	return l, path
}

func dialer(path string) func(context.Context) (net.Conn, error) {
	return func(ctx context.Context) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "unix", path) }
}

func serve(t *testing.T, engine http.HandlerFunc, configure ...func(*Proxy)) *served {
	t.Helper()
	l, path := listen(t, "engine.sock")
	srv := httptest.NewUnstartedServer(engine)
	srv.Listener.Close()
	srv.Listener = l
	srv.Config.Protocols = new(http.Protocols)
	srv.Config.Protocols.SetHTTP1(true)
	srv.Config.Protocols.SetUnencryptedHTTP2(true)
	srv.Start()
	t.Cleanup(srv.Close)

	s := &served{backend: &record{}}
	p := New(Options{Dial: dialer(path), Backend: s.backend, Domain: "weft.local", Log: slog.New(slog.NewTextHandler(t.Output(), nil))})
	for _, f := range configure {
		f(p)
	}

	l, s.socket = listen(t, "proxy.sock")
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- p.Serve(ctx, l) }()
	s.stop = func() {
		cancel()
		if ended != nil {
			if err := <-ended; err != nil {
				t.Error(err)
			}
			ended = nil
		}
	}
	t.Cleanup(s.stop)

	s.client = &http.Client{Transport: &http.Transport{DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) { return dialer(s.socket)(ctx) }}}
	t.Cleanup(s.client.CloseIdleConnections)
	return s
}

func (s *served) do(t *testing.T, method, path string, body io.Reader) *http.Response {
	t.Helper()
	q, err := http.NewRequestWithContext(t.Context(), method, "http://docker"+path, body)
	if err != nil {
		t.Fatal(err)
	}
	q.Header.Set("Content-Type", "application/json")
	a, err := s.client.Do(q)
	if err != nil {
		t.Fatal(err)
	}
	return a
}

// As with `docker load`, Docker reports progress while it is still reading the request.
func TestFullDuplexRequest(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		c := http.NewResponseController(w)
		_ = c.EnableFullDuplex()
		lines := bufio.NewScanner(r.Body)
		for lines.Scan() {
			fmt.Fprintln(w, r.URL.RawQuery, lines.Text())
			_ = c.Flush()
		}
	})

	out, in := io.Pipe()
	go fmt.Fprintln(in, "first")
	a := s.do(t, "POST", "/v1.41/images/load?quiet=0;x=%zz", out)
	defer a.Body.Close()
	answer := bufio.NewReader(a.Body)
	for _, word := range []string{"first", "second", "third"} {
		if word != "first" {
			fmt.Fprintln(in, word)
		}
		if line, err := answer.ReadString('\n'); err != nil || line != "quiet=0;x=%zz "+word+"\n" {
			t.Fatalf("response line = %q, %v; want the query and %q echoed", line, err, word)
		}
	}

	in.Close()
	if rest, err := io.ReadAll(answer); err != nil || len(rest) > 0 {
		t.Errorf("after the request ended, read %q, %v; want EOF", rest, err)
	}
}

type zeros struct{}

func (zeros) Read(b []byte) (int, error) {
	clear(b)
	return len(b), nil
}

// `docker build`, `load`, `save` and `cp` have bodies of unlimited size.
func TestHugeBodies(t *testing.T) {
	const size = 128 << 20
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		n, err := io.Copy(io.Discard, r.Body)
		if n != size || err != nil {
			t.Errorf("the engine got %d bytes, %v", n, err)
		}
		_, _ = io.CopyN(w, zeros{}, size)
	})
	memory := func() uint64 {
		var m runtime.MemStats
		runtime.ReadMemStats(&m)
		return m.Sys
	}

	before := memory()
	a := s.do(t, "POST", "/build", io.LimitReader(zeros{}, size))
	defer a.Body.Close()
	if n, err := io.Copy(io.Discard, a.Body); n != size || err != nil {
		t.Errorf("the client got %d bytes, %v", n, err)
	}
	if grown := memory() - before; grown > size/4 {
		t.Errorf("memory has grown by %d MiB", grown>>20)
	}
}

// As with `echo hi | docker run -i`, the client closes its input and waits for the output.
func TestHijack(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Upgrade") != "tcp" || r.Header.Get("Connection") != "Upgrade" {
			t.Errorf("the engine got %v", r.Header)
		}
		c, rw, err := http.NewResponseController(w).Hijack()
		if err != nil {
			t.Error(err)
			return
		}
		defer c.Close()
		fmt.Fprint(c, "HTTP/1.1 101 UPGRADED\r\nContent-Type: application/vnd.docker.raw-stream\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\nready ")
		said, err := io.ReadAll(rw)
		fmt.Fprintf(c, "%s %v", bytes.ToUpper(said), err)
	})

	conn, err := net.Dial("unix", s.socket)
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	fmt.Fprint(conn, "POST /v1.41/containers/x/attach?stream=1&stdin=1 HTTP/1.1\r\nHost: docker\r\nConnection: Upgrade\r\nUpgrade: tcp\r\nContent-Length: 0\r\n\r\n")
	r := bufio.NewReader(conn)
	a, err := http.ReadResponse(r, nil)
	if err != nil || a.StatusCode != http.StatusSwitchingProtocols || a.Header.Get("Content-Type") != "application/vnd.docker.raw-stream" {
		t.Fatalf("attach response = %v, %v; want 101 with a raw stream", a, err)
	}
	defer a.Body.Close()
	if word, err := r.ReadString(' '); err != nil || word != "ready " {
		t.Errorf("start of the stream = %q, %v; want \"ready \"", word, err)
	}

	fmt.Fprint(conn, "hi")
	if err := conn.(*net.UnixConn).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if rest, err := io.ReadAll(r); err != nil || string(rest) != "HI <nil>" {
		t.Errorf("stream after the half-close = %q, %v; want \"HI <nil>\"", rest, err)
	}
}

// BuildKit's clients may use gRPC to talk to Docker.
func TestHTTP2(t *testing.T) {
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		said, err := io.ReadAll(r.Body)
		fmt.Fprintf(w, "%s %s %v", r.Proto, said, err)
	})
	only := new(http.Protocols)
	only.SetUnencryptedHTTP2(true)
	s.client.Transport.(*http.Transport).Protocols = only

	for range 2 {
		a := s.do(t, "POST", "/grpc.health.v1.Health/Check", strings.NewReader("hi"))
		defer a.Body.Close()
		if got, err := io.ReadAll(a.Body); err != nil || string(got) != "HTTP/2.0 hi <nil>" {
			t.Errorf("response = %q, %v; want \"HTTP/2.0 hi <nil>\"", got, err)
		}
	}
	s.stop()
}

// The response to `docker events` never ends by itself.
func TestEndlessStream(t *testing.T) {
	gone := make(chan struct{}, 2)
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		fmt.Fprintln(w, "started")
		_ = http.NewResponseController(w).Flush()
		<-r.Context().Done()
		gone <- struct{}{}
	})
	begin := func() *http.Response {
		a := s.do(t, "GET", "/events", nil)
		if line, err := bufio.NewReader(a.Body).ReadString('\n'); err != nil || line != "started\n" {
			t.Errorf("first line of the stream = %q, %v; want started", line, err)
		}
		return a
	}

	// The client disconnects.
	begin().Body.Close()
	<-gone

	a := begin()
	defer a.Body.Close()
	s.stop()
	<-gone
	if _, err := io.ReadAll(a.Body); err == nil {
		t.Error("the client takes a stream that was broken off for a whole one")
	}
}

func TestDockerDown(t *testing.T) {
	l, path := listen(t, "proxy.sock")
	l.Close()
	w := httptest.NewRecorder()
	p := New(Options{Dial: dialer(path), Log: slog.New(slog.DiscardHandler)})
	p.routeRequest(t.Context(), w, httptest.NewRequest(http.MethodGet, "/info", nil))
	if w.Code != http.StatusBadGateway || !strings.HasPrefix(w.Body.String(), `{"message":"no response from Docker: `) {
		t.Errorf("response = %d %s, want 502 and \"no response from Docker\"", w.Code, w.Body)
	}
}

func TestCreate(t *testing.T) {
	var got string
	s := serve(t, func(w http.ResponseWriter, r *http.Request) {
		b, err := io.ReadAll(r.Body)
		got = string(b)
		if err != nil || r.ContentLength != int64(len(b)) {
			t.Errorf("the engine got %d of %d bytes, %v", len(b), r.ContentLength, err)
		}
		if strings.Contains(got, "nosuch") {
			http.Error(w, `{"message":"No such image"}`, http.StatusNotFound)
			return
		}
		w.WriteHeader(http.StatusCreated)
		fmt.Fprint(w, `{"Id":"c1","Warnings":[]}`)
	})

	for _, c := range []struct {
		path, body, sent string
		code             int
		answer           string
		did              []string
	}{
		{"/v1.41/containers/create?name=web", `{}`, `"Hostname":"web"`, 201, `"c1"`, nil},
		{"/containers/create", `{"Env":["WEFT_CIDR=a b c"]}`, `"NetworkMode":"a"`, 201, `"c1"`, []string{"connect c1 b", "connect c1 c"}},
		{"/containers/create", `{"Env":["WEFT_CIDR=a b full"]}`, `"NetworkMode":"a"`, 502, `no room in full`, []string{"connect c1 b", "remove c1"}},
		{"/containers/create", `{"Image":"nosuch","Env":["WEFT_CIDR=a b"]}`, `nosuch`, 404, `No such image`, nil},
		{"/containers/create", `{"Env":["WEFT_CIDR=bad"]}`, ``, 400, `{"message":"bad it is"}`, nil},
		{"/containers/create", `{"Cmd":["` + strings.Repeat("x", maxCreateBytes) + `"]}`, ``, 400, `too large`, nil},
		{"/containers/x/update", `{"a" : 1}`, `{"a" : 1}`, 201, `"c1"`, nil},
	} {
		got, s.backend.did, s.backend.refuse = "", nil, "full"
		a := s.do(t, "POST", c.path, strings.NewReader(c.body))
		b, err := io.ReadAll(a.Body)
		a.Body.Close()
		if err != nil {
			t.Fatalf("%s %.100s: reading the answer: %v", c.path, c.body, err)
		}
		if a.StatusCode != c.code {
			t.Errorf("%s %.100s: status = %v, want %v", c.path, c.body, a.StatusCode, c.code)
		}
		if !strings.Contains(string(b), c.answer) {
			t.Errorf("%s %.100s: answer = %q, want it to contain %q", c.path, c.body, string(b), c.answer)
		}
		if !strings.Contains(got, c.sent) {
			t.Errorf("%s %.100s: the engine got %.300s, want it to contain %s", c.path, c.body, got, c.sent)
		}
		if c.sent == "" && got != "" {
			t.Errorf("%s %.100s: the engine got %.300s, want nothing", c.path, c.body, got)
		}
		if !slices.Equal(s.backend.did, c.did) {
			t.Errorf("%s %.100s: calls to the backend = %v, want %v", c.path, c.body, s.backend.did, c.did)
		}
	}
}

package api

import (
	"context"
	"io"
	"net/http"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
	"weft/internal/wait"
)

// readUntilClosed sends a raw request in virtual time, and returns all that the server sends.
func readUntilClosed(t *testing.T, s *Server, h http.Handler, request string) (response string, err error) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParseAddrPort("192.0.2.1:80")
		host := simnet.New(1).Host("host1", addr.Addr())
		listener, _ := host.Listen(t.Context(), addr)
		server := s.httpServer(t.Context(), h)
		go server.Serve(listener)
		defer time.Sleep(time.Minute) // net/http lingers after it has closed a connection
		defer server.Close()

		conn, _ := host.Dial(t.Context(), addr)
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(time.Hour))
		io.WriteString(conn, request)
		var all []byte
		all, err = io.ReadAll(conn)
		response = string(all)
	})
	return response, err
}

func TestStalledBodyIsClosed(t *testing.T) {
	s, err := New(Options{Socket: "unused", Routes: routes()})
	if err != nil {
		t.Fatal(err)
	}

	for listener, h := range map[string]http.Handler{"metrics": s.metrics.scrapeHandler(), "read-only": s.readOnlyHandler, "socket": s.socketHandler} {
		for _, line := range []string{"GET /metrics", "GET /empty", "POST /unknown", "OPTIONS *"} {
			for _, body := range []string{"Content-Length: 9", "Transfer-Encoding: chunked"} {
				if _, err := readUntilClosed(t, s, h, line+" HTTP/1.1\r\nHost: localhost\r\n"+body+"\r\n\r\n"); err != nil {
					t.Errorf("%s listener, %s with %s: %v", listener, line, body, err)
				}
			}
		}
	}
}

// The timeout for reading a request does not cancel an operation that blocks, such as `weft prime`.
func TestOperationOutlastsReadTimeout(t *testing.T) {
	block := func(ctx context.Context, _ *Request) (any, error) { return "finished", wait.Sleep(ctx, 10*readTimeout) }
	s, err := New(Options{Socket: "unused", Routes: []Route{{Method: "POST", Path: "/block", Handle: block}}})
	if err != nil {
		t.Fatal(err)
	}

	for _, rest := range []string{"\r\n", "Content-Length: 2\r\n\r\n{}", "Transfer-Encoding: chunked\r\n\r\n0\r\n\r\n"} {
		got, err := readUntilClosed(t, s, s.socketHandler, "POST /block HTTP/1.1\r\nHost: localhost\r\n"+rest)
		if !strings.Contains(got, "finished") {
			t.Errorf("%q: got %q and the error %v", rest, got, err)
		}
	}
}

package proxy

import (
	"bufio"
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"testing"
)

// echoUppercase is a fake Docker daemon that hijacks the connection, and echoes the body and then the input in upper
// case.
func echoUppercase(w http.ResponseWriter, r *http.Request) {
	if strings.Contains(r.URL.Path, "gone") {
		http.Error(w, "no such container", http.StatusNotFound)
		return
	}

	body, _ := io.ReadAll(r.Body)
	c, rw, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	defer c.Close()
	fmt.Fprintf(c, "HTTP/1.1 200 OK\r\nContent-Type: application/vnd.docker.raw-stream\r\n\r\n%s ", body)
	input, _ := io.ReadAll(rw)
	fmt.Fprintf(c, "%s", bytes.ToUpper(input))
}

// post sends a request on a new connection, and returns that with the response.
func (s *served) post(t *testing.T, path, body string) (*net.UnixConn, *http.Response) {
	t.Helper()
	c, err := net.DialUnix("unix", nil, &net.UnixAddr{Name: s.socket})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })

	fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: docker\r\nConnection: keep-alive\r\nContent-Length: %d\r\n\r\n%s", path, len(body), body)
	res, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		t.Fatal(err)
	}
	return c, res
}

func TestStreamWithoutUpgrade(t *testing.T) {
	s := serve(t, echoUppercase)
	for path, body := range map[string]string{"/containers/x/attach?stream=1&stdin=1": "", "/v1.41/exec/x/start": `{"Tty":true}`} {
		c, res := s.post(t, path, body)
		fmt.Fprint(c, "hi")
		if err := c.CloseWrite(); err != nil {
			t.Fatal(err)
		}
		if got, err := io.ReadAll(res.Body); err != nil || string(got) != body+" HI" {
			t.Errorf("%s: stream = %q, %v; want %q", path, got, err, body+" HI")
		}
		res.Body.Close()
	}
}

// A connection that stayed open would give direct access to Docker.
func TestRefusedStreamCloses(t *testing.T) {
	_, res := serve(t, echoUppercase).post(t, "/containers/gone/attach", "")
	defer res.Body.Close()
	if res.StatusCode != http.StatusNotFound || !res.Close {
		t.Errorf("response = %s, close %v; want 404 and the connection closed", res.Status, res.Close)
	}
}

func TestStreamEndsWithProxy(t *testing.T) {
	s := serve(t, echoUppercase)
	_, res := s.post(t, "/containers/x/attach", "")
	defer res.Body.Close()
	s.stop()
	if rest, err := io.ReadAll(res.Body); err != nil {
		t.Errorf("after the proxy stopped, read %q, %v; want EOF", rest, err)
	}
}

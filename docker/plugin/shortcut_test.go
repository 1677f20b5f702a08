package plugin

import (
	"bufio"
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
)

// infoRequest returns an EndpointOperInfo request as Docker sends it.
func infoRequest(endpoint string) string {
	body := fmt.Sprintf(`{"NetworkID":"n","EndpointID":%q}`+"\n", endpoint)
	return fmt.Sprintf("%sHost: plugin.moby.localhost\r\nContent-Length: %d\r\nAccept: %s\r\n\r\n%s",
		infoRequestLine, len(body), mediaType, body)
}

// connectShortcut returns the two ends of a connection to a shortcutListener.
func connectShortcut(t *testing.T) (client, server net.Conn) {
	path := filepath.Join(t.TempDir(), "s")
	l, err := Listen(t.Context(), path)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	if client, err = new(net.Dialer).DialContext(t.Context(), "unix", path); err != nil {
		t.Fatal(err)
	}
	if server, err = (shortcutListener{l, &fakeBackend{t: t}}).Accept(); err != nil {
		t.Fatal(err)
	}
	context.AfterFunc(t.Context(), func() { client.Close(); server.Close() })
	return client, server
}

func TestShortcut(t *testing.T) {
	client, server := connectShortcut(t)
	// The server stands in for the HTTP server. Its replies differ from the shortcut's.
	const served = "served"
	go func() {
		for buf := make([]byte, 4096); ; {
			if _, err := server.Read(buf); err != nil {
				return
			}
			fmt.Fprintf(server, "HTTP/1.1 200 OK\r\nContent-Length: %d\r\n\r\n%s", len(served), served)
		}
	}()

	replies := bufio.NewReader(client)
	for _, tc := range []struct{ name, request, want string }{
		{"the first request", infoRequest("e"), served},
		{"a later one", infoRequest("e"), `{"Value":{}}`},
		{"and another", infoRequest("f"), `{"Value":{}}`},
		{"a join to complete", infoRequest("offered"), served},
		{"another call", strings.Replace(infoRequest("e"), "EndpointOperInfo", "Leave", 1), served},
		{"an incomplete request", strings.TrimSuffix(infoRequest("e"), "\n"), served},
		{"two requests", infoRequest("e") + infoRequest("e"), served},
		{"no body", infoRequestLine + "Content-Length: 0\r\n\r\n", served},
	} {
		if _, err := io.WriteString(client, tc.request); err != nil {
			t.Fatal(err)
		}
		reply, err := http.ReadResponse(replies, nil)
		if err != nil {
			t.Fatalf("%s: %v", tc.name, err)
		}
		body, err := io.ReadAll(reply.Body)
		reply.Body.Close()
		if err != nil || string(body) != tc.want {
			t.Errorf("%s: the reply is %q (%v), want %q", tc.name, body, err, tc.want)
		}
	}
}

// The shortcut takes only a whole call of EndpointOperInfo, of which the HTTP server would leave nothing unread.
func FuzzParseInfoRequest(f *testing.F) {
	f.Add([]byte(infoRequest("e")))
	f.Add([]byte(infoRequest("e") + "P"))
	f.Add([]byte(infoRequestLine))

	f.Fuzz(func(t *testing.T, data []byte) {
		if _, ok := parseInfoRequest(data); !ok {
			return
		}

		in := bufio.NewReader(bytes.NewReader(data))
		req, err := http.ReadRequest(in)
		// Docker sends neither invalid headers nor chunks.
		if err != nil || req.ContentLength <= 0 {
			return
		}
		_, err = io.ReadAll(req.Body)
		rest, _ := io.ReadAll(in)
		if err != nil || len(rest) > 0 || req.URL.Path != "/NetworkDriver.EndpointOperInfo" {
			t.Errorf("%q is a call of %s that leaves %q (%v)", data, req.URL.Path, rest, err)
		}
	})
}

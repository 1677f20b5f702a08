package proxy

import (
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"strings"
	"testing"
	"time"
)

// client is a TCP connection that only records whether it was closed.
type client struct {
	net.Conn
	ip     string
	closed bool
}

func (c *client) RemoteAddr() net.Addr        { return &net.TCPAddr{IP: net.ParseIP(c.ip)} }
func (c *client) Write(b []byte) (int, error) { return len(b), nil }
func (c *client) Close() error {
	c.closed = true
	return nil
}

func TestConnectionAccounting(t *testing.T) {
	cs := newConnections(limits{maxConns: 3, maxPerClient: 2}, &net.TCPAddr{}, slog.New(slog.DiscardHandler))
	open := func(ip string, admitted bool) *client {
		t.Helper()
		c := &client{ip: ip}
		cs.trackState(c, http.StateNew)
		if c.closed == admitted {
			t.Fatalf("connection from %s: closed = %v, want %v", ip, c.closed, !admitted)
		}
		if c.closed {
			cs.trackState(c, http.StateClosed)
		}
		return c
	}

	plain, stream := open("192.0.2.1", true), open("192.0.2.1", true)
	open("192.0.2.1", false)
	open("192.0.2.2", true)

	cs.releaseHijacked(plain)
	cs.trackState(stream, http.StateHijacked)
	open("192.0.2.3", false)

	cs.trackState(plain, http.StateClosed)
	cs.releaseHijacked(stream)
	open("192.0.2.1", true)
	open("192.0.2.1", true)
	open("192.0.2.3", false)
}

func TestWhatCountsAsOneClient(t *testing.T) {
	for name, test := range map[string]struct {
		listener      net.Addr
		first, second string
		same          bool
	}{
		"two IPv4 addresses":       {&net.TCPAddr{}, "192.0.2.1", "192.0.2.2", false},
		"two addresses of one /64": {&net.TCPAddr{}, "2001:db8::1", "2001:db8::2", true},
		"two /64s":                 {&net.TCPAddr{}, "2001:db8::1", "2001:db8:0:1::1", false},
		"a UNIX socket":            {&net.UnixAddr{}, "", "", false},
	} {
		cs := newConnections(limits{maxConns: 2, maxPerClient: 1}, test.listener, slog.New(slog.DiscardHandler))
		first, second := &client{ip: test.first}, &client{ip: test.second}
		cs.trackState(first, http.StateNew)
		cs.trackState(second, http.StateNew)
		if first.closed || second.closed != test.same {
			t.Errorf("%s: refused the first: %v, the second: %v", name, first.closed, second.closed)
		}
	}
}

func TestTooManyConnections(t *testing.T) {
	s := serve(t, echoUppercase, func(p *Proxy) { p.limits.maxConns = 1 })
	_, stream := s.post(t, "/containers/x/attach", "")
	defer stream.Body.Close()
	_, res := s.post(t, "/containers/x/attach", "")
	defer res.Body.Close()
	if got, _ := io.ReadAll(res.Body); res.StatusCode != http.StatusServiceUnavailable || !strings.Contains(string(got), "limit of 1 open") {
		t.Errorf("response beyond the limit = %s %s, want 503 that states the limit", res.Status, got)
	}
}

func TestSilentClientsAreClosed(t *testing.T) {
	for request, shorten := range map[string]func(*Proxy){
		"GET /_ping HTTP/1.1\r\n":                     func(p *Proxy) { p.limits.handshakeTimeout, p.limits.idleTimeout = time.Millisecond, time.Hour },
		"GET /_ping HTTP/1.1\r\nHost: docker\r\n\r\n": func(p *Proxy) { p.limits.handshakeTimeout, p.limits.idleTimeout = time.Hour, time.Millisecond },
	} {
		c, err := net.Dial("unix", serve(t, func(http.ResponseWriter, *http.Request) {}, shorten).socket)
		if err != nil {
			t.Fatal(err)
		}

		fmt.Fprint(c, request)
		watchdog := time.AfterFunc(time.Minute, func() { c.Close() })
		_, err = io.ReadAll(c)
		if !watchdog.Stop() {
			t.Errorf("%q: the connection stayed open: %v", request, err)
		}
		c.Close()
	}
}

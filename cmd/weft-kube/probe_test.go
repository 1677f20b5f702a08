package main

import (
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/simnet"
)

func TestProbeListenerIsLimited(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		addr := netip.MustParseAddrPort("192.0.2.1:80")
		host := simnet.New(1).Host("node1", addr.Addr())
		listener, _ := host.Listen(t.Context(), addr)
		server := serveProbe(listener, func(http.ResponseWriter, *http.Request) {}, slog.New(slog.DiscardHandler))
		defer time.Sleep(time.Minute) // net/http lingers after it has closed a connection
		defer server.Close()

		send := func(header string) net.Conn {
			conn, err := host.Dial(t.Context(), addr)
			if err != nil {
				t.Fatal(err)
			}
			conn.SetDeadline(time.Now().Add(time.Hour))
			io.WriteString(conn, "GET / HTTP/1.1\r\nHost: localhost\r\n"+header+"\r\n")
			return conn
		}
		expect := func(what, header string, served bool) {
			got, err := io.ReadAll(send(header))
			if errors.Is(err, os.ErrDeadlineExceeded) || strings.Contains(string(got), "200 OK") != served {
				t.Errorf("%s: got %q and the error %v", what, got, err)
			}
		}

		expect("idle connection", "", true)
		expect("stalled body", "Content-Length: 9\r\n", true)
		expect("large header", "X: "+strings.Repeat("x", 80<<10)+"\r\n", false)

		for range maxProbeClientConns {
			send("")
			synctest.Wait() // until it is accepted
		}
		expect("too many connections", "", false)
	})
}

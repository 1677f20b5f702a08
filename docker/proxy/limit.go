package proxy

import (
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"weft/internal/limit"
)

// limits bound what the clients of one listener can hold. Streams, such as `docker logs -f`, have no
// time limit.
type limits struct {
	maxConns         int           // open connections
	maxPerClient     int           // open connections of one IPv4 address or IPv6 /64
	handshakeTimeout time.Duration // for the TLS handshake, and for the headers of a request
	idleTimeout      time.Duration // between two requests
}

var defaultLimits = limits{
	maxConns:         2048,
	maxPerClient:     512,
	handshakeTimeout: 10 * time.Second,
	idleTimeout:      2 * time.Minute,
}

// connections counts the open connections of a listener, and closes those beyond its limits.
type connections struct {
	counts   *limit.Conns
	log      *slog.Logger
	logLimit rate.Sometimes

	mu   sync.Mutex // guards open
	open map[net.Conn]admittedConn
}

type admittedConn struct {
	release  func()
	hijacked bool
}

// newConnections limits a listener on the given address. The clients of a UNIX socket cannot be told apart, so only
// the total applies to them.
func newConnections(l limits, on net.Addr, log *slog.Logger) *connections {
	if _, tcp := on.(*net.TCPAddr); !tcp {
		l.maxPerClient = l.maxConns
	}
	return &connections{
		counts:   limit.NewConns(l.maxConns, l.maxPerClient),
		log:      log,
		logLimit: rate.Sometimes{Interval: time.Minute},
		open:     map[net.Conn]admittedConn{},
	}
}

// trackState is the server's ConnState hook.
func (cs *connections) trackState(conn net.Conn, state http.ConnState) {
	cs.mu.Lock()
	defer cs.mu.Unlock()

	switch a, ok := cs.open[conn]; {
	case state == http.StateNew:
		if release, err := cs.counts.Admit(conn.RemoteAddr()); err != nil {
			cs.rejectConn(conn, err)
		} else {
			cs.open[conn] = admittedConn{release: release}
		}
	case ok && state == http.StateHijacked:
		// The server forgets a hijacked connection, so releaseHijacked has to release it.
		cs.open[conn] = admittedConn{release: a.release, hijacked: true}
	case ok && state == http.StateClosed:
		a.release()
		delete(cs.open, conn)
	}
}

// releaseHijacked is called after each request. The server does not report the end of a hijacked connection,
// which lasts as long as its handler.
func (cs *connections) releaseHijacked(conn net.Conn) {
	cs.mu.Lock()
	defer cs.mu.Unlock()
	if a := cs.open[conn]; a.hijacked {
		a.release()
		delete(cs.open, conn)
	}
}

// rejectConn closes a new connection without blocking. A TLS client gets no explanation, which would
// cost a handshake.
func (cs *connections) rejectConn(conn net.Conn, reason error) {
	cs.logLimit.Do(func() { cs.log.Warn("the Docker API proxy is refusing connections", "err", reason) })
	if _, encrypted := conn.(*tls.Conn); !encrypted {
		body := encode(map[string]string{"message": "weft's Docker API proxy is busy: " + reason.Error()})
		fmt.Fprintf(conn, "HTTP/1.1 503 Service Unavailable\r\nContent-Type: application/json\r\n"+
			"Content-Length: %d\r\nConnection: close\r\n\r\n%s", len(body), body)
	}
	conn.Close()
}

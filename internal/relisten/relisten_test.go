package relisten

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

var (
	errTaken    = errors.New("address already in use")
	errAccepted = errors.New("the real listener was asked")
)

// port is an address that cannot be bound until it is freed.
type port struct {
	net.Listener
	free, open atomic.Bool
}

func (p *port) listen(context.Context) (net.Listener, error) {
	if !p.free.Load() {
		return nil, errTaken
	}
	p.open.Store(true)
	return p, nil
}

func (p *port) Accept() (net.Conn, error) { return nil, errAccepted }

func (p *port) Close() error {
	p.open.Store(false)
	return nil
}

func TestListen(t *testing.T) {
	for name, appears := range map[string]bool{"the address appears": true, "it never does": false} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				set := &Set{Tolerate: []string{"metrics-addr"}, Log: slog.New(slog.DiscardHandler)}
				p := new(port)
				if _, err := set.Listen(t.Context(), "http-addr", ":1", p.listen); !errors.Is(err, errTaken) {
					t.Errorf("a setting that is not tolerated returns %v, want %v", err, errTaken)
				}

				l, err := set.Listen(t.Context(), "metrics-addr", ":2", p.listen)
				if err != nil {
					t.Fatal(err)
				}
				accepted := make(chan error, 1)
				go func() {
					_, err := l.Accept()
					accepted <- err
				}()
				time.Sleep(time.Minute)
				if m := set.Missing(); len(m) != 1 || m[0] != (Missing{"metrics-addr", errTaken}) {
					t.Errorf("Missing = %v, want only metrics-addr", m)
				}

				p.free.Store(appears)
				time.Sleep(time.Minute)
				if missing := len(set.Missing()) > 0; missing == appears {
					t.Errorf("Missing = %v", set.Missing())
				}

				if err := l.Close(); err != nil || p.open.Load() || len(set.Missing()) > 0 {
					t.Errorf("Close = %v, and leaves the port open (%v) or missing (%v)", err, p.open.Load(), set.Missing())
				}
				want := net.ErrClosed
				if appears {
					want = errAccepted
				}
				if err := <-accepted; !errors.Is(err, want) {
					t.Errorf("Accept = %v, want %v", err, want)
				}
			})
		})
	}
}

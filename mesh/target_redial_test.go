package mesh

import (
	"context"
	"net/netip"
	"sync"
	"testing"
	"time"
)

// movingName is a SocketFactory with one name whose address can change. It counts the lookups.
type movingName struct {
	SocketFactory
	mu    sync.Mutex
	at    netip.Addr
	asked int
}

func (n *movingName) Resolve(ctx context.Context, host string) ([]netip.Addr, error) {
	if host != "weft.example" {
		return n.SocketFactory.Resolve(ctx, host)
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	n.asked++
	return []netip.Addr{n.at}, nil
}

// A target's name is resolved on every attempt, even after the host has been reached.
func TestTargetIsResolvedOnEveryAttempt(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("nobody")
		c.host.Crash()
		dns := &movingName{SocketFactory: b.host, at: c.addr}
		a.found()
		b.launch(func(o *Options) { o.Network, o.Targets = dns, []string{"weft.example"} })
		advance(20 * time.Second)

		dns.mu.Lock()
		dns.at = a.addr
		dns.mu.Unlock()
		took := w.within(backoffMax+5*time.Second, "one mesh", func() bool { return oneMesh(a, b) })
		t.Logf("after %v", took)
	})
}

// Every second, one random lost host is dialled through its tunnel.
func TestLostHostIsRedialledThroughTunnel(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		dials := countDials(a.host)
		a.found(func(o *Options) { o.Network = dials })
		b.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		b.crash()
		w.within(time.Minute, "failure detection", func() bool { return a.sees(b) != Alive })

		before := dials.of(b.control())
		advance(time.Minute)
		// A single dial may take as long as tunnelTryTimeout.
		if n := dials.of(b.control()) - before; n < 10 || n > 65 {
			t.Errorf("dialled %d times in a minute", n)
		}
	})
}

package mesh

import (
	"net/netip"
	"testing"
	"time"
)

// If gossip listens on another port, nothing binds GossipPort or sends to it on this host, not even for a previous
// instance of the router, because another program may be using that port.
func TestGossipOnAlternatePort(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		swarm, err := a.host.ListenPacket(t.Context(), netip.AddrPortFrom(a.control(), DefaultGossipPort))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { _ = swarm.Close() })

		a.found(func(o *Options) { o.GossipListen = 6796 })
		w.within(5*time.Second, "gossip", func() bool { return a.mesh.gossip.list.Load() != nil })
		tr := a.mesh.gossip.list.Load().transport
		if ip, port, err := tr.FinalAdvertiseAddr("", 0); err != nil || port != DefaultGossipPort || ip.String() != a.control().String() {
			t.Errorf("advertised %v port %d, %v; want the control address and the default port", ip, port, err)
		}

		if err := tr.send([]byte("to a former start"), tr.advertisedAddr); err != nil {
			t.Error(err)
		}
		_ = swarm.SetReadDeadline(time.Now().Add(time.Second))
		if n, from, err := swarm.ReadFrom(make([]byte, 100)); err == nil {
			t.Errorf("another program got %d bytes from %v", n, from)
		}
	})
}

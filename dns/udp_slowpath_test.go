package dns

import (
	"context"
	"net"
	"net/netip"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// Pending queries are limited per client and in total. A client that reaches its limit does not affect the others.
func TestPendingUDPQueriesAreLimited(t *testing.T) {
	silent, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(loopback))
	if err != nil {
		t.Fatal(err)
	}
	defer silent.Close()
	s := newServer(t, Options{Upstream: []netip.AddrPort{silent.LocalAddr().(*net.UDPAddr).AddrPort()}, FallbackTimeout: time.Hour})
	defer s.resolver.close()
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(loopback))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	packet, err := question("x.example.", miekg.TypeA).Pack()
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	p := newUDPSlowPath(s, conn)

	sent := 0
	for i, want := range []int{256, 512, 768, 1024, 1024} {
		from := netip.AddrPortFrom(netip.AddrFrom4([4]byte{127, 0, 1, byte(i)}), 9)
		for range 300 {
			p.dispatch(ctx, packet, from)
			sent++
		}
		if got := p.pending.Open(); got != want || int(s.Counters().Shed) != sent-want {
			t.Errorf("after %d packets from %d clients, %d are pending and %d were dropped; want %d pending",
				sent, i+1, got, s.Counters().Shed, want)
		}
	}

	cancel()
	p.workers.Wait()
	if n := p.pending.Open(); n != 0 {
		t.Errorf("%d packets are still pending at the end", n)
	}
}

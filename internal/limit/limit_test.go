package limit

import (
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"
)

func TestConns(t *testing.T) {
	conns := NewConns(4, 2)
	admit := func(from string, want bool) func() {
		t.Helper()
		release, err := conns.Admit(net.TCPAddrFromAddrPort(netip.AddrPortFrom(netip.MustParseAddr(from), 1)))
		if (err == nil) != want {
			t.Fatalf("%s: %v, want admitted = %v", from, err, want)
		}
		return release
	}

	first := admit("192.0.2.1", true)
	admit("::ffff:192.0.2.1", true)
	admit("192.0.2.1", false)
	admit("2001:db8::1", true)
	second := admit("2001:db8::2", true)
	admit("192.0.2.2", false)

	first()
	first()
	admit("2001:db8::3", false)
	admit("2001:db8:1::1", true)
	admit("192.0.2.2", false)

	second()
	admit("192.0.2.1", true)
}

func TestListener(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	limited := Listener(inner, NewConns(1, 1), slog.New(slog.NewTextHandler(t.Output(), nil)))
	defer limited.Close()
	accepted := make(chan net.Conn, 1)
	go func() {
		for c, err := limited.Accept(); err == nil; c, err = limited.Accept() {
			accepted <- c
		}
	}()

	// The second round reuses the released slot.
	for range 2 {
		client, err := net.Dial("tcp", limited.Addr().String())
		if err != nil {
			t.Fatal(err)
		}
		defer client.Close()
		held := <-accepted

		extra, err := net.Dial("tcp", limited.Addr().String())
		if err == nil {
			defer extra.Close()
			_, err = extra.Read(make([]byte, 1))
		}
		if !errors.Is(err, syscall.ECONNRESET) {
			t.Fatalf("beyond the limit: %v, want a reset", err)
		}
		held.Close()
	}
}

func TestBandwidthIsShared(t *testing.T) {
	const perSecond, burst, size, seconds = 1_600_000, 160_000, 100, 10
	b, now := NewBandwidth[string](perSecond, burst), time.Unix(1e9, 0)

	total := 0
	for range seconds * 1000 {
		now = now.Add(time.Millisecond)
		for range 50 {
			if b.Allow(now, "greedy", size) {
				total += size
			}
		}
		total += size
		if !b.Allow(now, "modest", size) {
			t.Fatal("a sender within its share was refused")
		}
	}
	if total < seconds*perSecond || total > seconds*perSecond+2*burst {
		t.Errorf("%d bytes have passed in %d s", total, seconds)
	}
}

func TestBandwidthForgetsIdleSenders(t *testing.T) {
	b, now := NewBandwidth[int](1<<20, 1<<20), time.Unix(1e9, 0)
	for i := range 3 * pruneThreshold {
		b.Allow(now.Add(time.Duration(i)*time.Second), i, 1000)
	}
	if len(b.bySender) > pruneThreshold {
		t.Errorf("%d senders are remembered", len(b.bySender))
	}
}

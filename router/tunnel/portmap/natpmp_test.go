package portmap

import (
	"context"
	"encoding/binary"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"
)

// mockNATPMP is a gateway on the loopback that grants every port for two minutes.
type mockNATPMP struct {
	*net.UDPConn
	place          Place
	epoch, address atomic.Uint32
}

func newMockNATPMP(t *testing.T) *mockNATPMP {
	t.Helper()
	// The protocol's port is fixed, so concurrent runs differ in the address.
	at := netip.AddrFrom4([4]byte{127, byte(1 + rand.N(254)), byte(rand.N(256)), byte(1 + rand.N(254))})
	conn, err := net.ListenUDP("udp4", net.UDPAddrFromAddrPort(netip.AddrPortFrom(at, 5351)))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	gw := &mockNATPMP{UDPConn: conn, place: Place{Host: at, Gateway: at}}
	gw.epoch.Store(1000)
	gw.address.Store(0xcb007101) // 203.0.113.1

	go func() {
		for b := make([]byte, 12); ; {
			_, from, err := conn.ReadFromUDPAddrPort(b)
			if err != nil {
				return
			}
			reply := binary.BigEndian.AppendUint32([]byte{0, 128 + b[1], 0, 0}, gw.epoch.Load())
			if b[1] == 0 {
				reply = binary.BigEndian.AppendUint32(reply, gw.address.Load())
			} else {
				reply = binary.BigEndian.AppendUint32(append(reply, b[4:8]...), 120)
			}
			_, _ = conn.WriteToUDPAddrPort(reply, from)
		}
	}()
	return gw
}

func TestNATPMP(t *testing.T) {
	gw := newMockNATPMP(t)
	p, address, err := connectNATPMP(t.Context(), gw.place, 6783)
	if err != nil {
		t.Fatal(err)
	}

	port, lifetime, err := p.addMapping(t.Context(), "udp", 6784)
	outside := netip.AddrPortFrom(address, port)
	if outside.String() != "203.0.113.1:6784" || lifetime != 2*time.Minute || err != nil {
		t.Fatalf("%v for %v: %v", outside, lifetime, err)
	}

	for _, c := range []struct {
		name           string
		epoch, address uint32
		want           bool
	}{
		{"unchanged", 2000, 0xcb007101, true},
		{"restarted", 3, 0xcb007101, false},
		{"a new address", 2000, 0xcb007102, false},
	} {
		gw.epoch.Store(c.epoch)
		gw.address.Store(c.address)
		if got := p.mappingIntact(t.Context(), outside); got != c.want {
			t.Errorf("%s: intact = %v", c.name, got)
		}
	}
}

func TestNATPMPAnnouncement(t *testing.T) {
	gw := newMockNATPMP(t)
	ctx, heard := context.WithCancel(t.Context())
	defer heard()
	ended := make(chan error)
	go func() { ended <- natPMP{place: gw.place}.watchAnnouncements(ctx, heard) }()

	for repeat, limit := time.Tick(10*time.Millisecond), time.After(time.Minute); ; {
		select {
		case <-repeat:
			_, _ = gw.WriteToUDPAddrPort([]byte{0, 128}, netip.AddrPortFrom(gw.place.Host, 5350))
		case <-limit:
			t.Fatal("no announcement was heard")
		case err := <-ended:
			if ctx.Err() == nil {
				t.Fatal(err)
			}
			return
		}
	}
}

package wireguard

import (
	"context"
	"encoding/binary"
	"net"
	"net/netip"
	"slices"
	"sync"
	"testing"
	"time"
)

// tooBigMessage is the ICMP error for a UDP datagram from port 6783.
func tooBigMessage(to netip.AddrPort, mtu uint16) []byte {
	icmp, ip := []byte{icmpUnreachable, icmpNeedsFrag, 0, 0, 0, 0}, make([]byte, ip4Header)
	ip[0], ip[9] = 0x45, 17
	if to.Addr().Is6() {
		icmp[0], icmp[1], ip = icmp6TooBig, 0, make([]byte, ip6Header)
		ip[0], ip[6] = 0x60, 17
	}
	copy(ip[len(ip)-to.Addr().BitLen()/8:], to.Addr().AsSlice())
	b := slices.Concat(binary.BigEndian.AppendUint16(icmp, mtu), ip)
	return binary.BigEndian.AppendUint16(binary.BigEndian.AppendUint16(b, 6783), to.Port())
}

var (
	tooBig4 = netip.MustParseAddrPort("192.0.2.1:7000")
	tooBig6 = netip.MustParseAddrPort("[2001:db8::1]:7000")
)

func TestParseTooBig(t *testing.T) {
	tcp := tooBigMessage(tooBig4, 1400)
	tcp[icmpHeader+9] = 6
	for _, tc := range []struct {
		name    string
		message []byte
		port    int
		want    TooBig
	}{
		{"IPv4", tooBigMessage(tooBig4, 1400), 6783, TooBig{tooBig4, 1328}},
		{"IPv6", tooBigMessage(tooBig6, 1400), 6783, TooBig{tooBig6, 1312}},
		{"another program's port", tooBigMessage(tooBig4, 1400), 53, TooBig{}},
		{"TCP", tcp, 6783, TooBig{}},
		{"no MTU", tooBigMessage(tooBig4, 0), 6783, TooBig{}},
		{"truncated", tooBigMessage(tooBig6, 1400)[:50], 6783, TooBig{}},
	} {
		if got, ok := parseTooBig(tc.message, tc.port); got != tc.want || ok != (tc.want != TooBig{}) {
			t.Errorf("%s: %v, %v; want %v", tc.name, got, ok, tc.want)
		}
	}
}

func FuzzParseTooBig(f *testing.F) {
	f.Add(tooBigMessage(tooBig4, 1400))
	f.Add(tooBigMessage(tooBig6, 1280))
	f.Fuzz(func(t *testing.T, b []byte) {
		e, ok := parseTooBig(b, 6783)
		if ok && (e.MTU < smallestMTU || e.MTU%mtuStep != 0 || !e.Endpoint.IsValid()) {
			t.Errorf("parseTooBig(%x) = %v, want a valid endpoint and a rounded MTU of at least the minimum", b, e)
		}
	})
}

// The socket filters let both kinds of error through.
func TestWatchTooBig(t *testing.T) {
	t.Parallel()
	h, _ := newPair(t)
	for network, to := range map[string]netip.AddrPort{"ip4:icmp": tooBig4, "ip6:ipv6-icmp": tooBig6} {
		loopback := &net.IPAddr{IP: net.IPv4(127, 0, 0, 1)}
		if to.Addr().Is6() {
			loopback.IP = net.IPv6loopback
		}
		var conn *net.IPConn
		h.must("open a raw socket", func() (err error) { conn, err = net.DialIP(network, nil, loopback); return err })

		ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
		var sender sync.WaitGroup
		sender.Go(func() {
			for repeat := time.Tick(10 * time.Millisecond); ctx.Err() == nil; <-repeat {
				_, _ = conn.Write(tooBigMessage(to, 1400))
			}
		})

		var got TooBig
		h.must("watch", func() error { return WatchTooBig(ctx, 6783, func(e TooBig) { got = e; cancel() }) })
		cancel()
		sender.Wait()
		conn.Close()
		if got.Endpoint != to {
			t.Errorf("%s: reported %v, want the endpoint %v", network, got, to)
		}
	}
}

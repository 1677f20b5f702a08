package host

import (
	"net/netip"
	"testing"

	"weft/host/underlay"
)

func TestViaDefaultRoute(t *testing.T) {
	h := newTestHost(t)
	check := func(addr string, want bool) {
		t.Helper()
		h.in(func() {
			if got := underlay.ViaDefaultRoute(netip.MustParseAddr(addr)); got != want {
				t.Errorf("ViaDefaultRoute(%s) = %v, want %v", addr, got, want)
			}
		})
	}

	h.sh("ip link add eth0 type bridge; ip link set eth0 up; ip addr add 192.168.1.2/24 dev eth0; ip addr add fd01::2/64 nodad dev eth0")
	check("172.16.0.9", false) // no route

	h.sh("ip route add default via 192.168.1.1; ip route add default via fd01::1; ip route add 10.0.0.0/8 via 192.168.1.1;" +
		"ip route add 100.64.0.9 dev eth0 table 52; ip rule add lookup 52")
	check("172.16.0.9", true)
	check("fd02::9", true)
	check("192.168.1.9", false)
	check("fd01::9", false)
	check("10.1.2.3", false) // a route of its own, although through the same gateway
	check("100.64.0.9", false)
}

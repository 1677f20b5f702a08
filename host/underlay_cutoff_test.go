package host

import (
	"fmt"
	"net"
	"net/netip"
	"testing"

	"weft/host/underlay"
)

var (
	cutOffRange  = netip.MustParsePrefix("10.32.0.0/12")
	cutOffServer = netip.MustParseAddr("10.40.0.53")
)

// The prediction must agree with what the mesh's routes then do, and the command must undo that.
func TestCaptures(t *testing.T) {
	t.Parallel()
	const lan, tunnel = "ip route add default via 192.168.1.1; ", "ip link add vpn0 up type bridge; "
	for name, c := range map[string]struct {
		script string
		bypass string // empty: the address is not captured
	}{
		"default route": {lan, "via 192.168.1.1 dev eth0"},
		"onlink":        {"ip route add default via 203.0.113.1 dev eth0 onlink", "via 203.0.113.1 dev eth0 onlink"},
		"multipath":     {"ip route add default nexthop via 192.168.1.1 nexthop via 192.168.1.3", "via 192.168.1.1 dev eth0"},
		"OpenVPN":       {lan + tunnel + "ip route add 0.0.0.0/1 dev vpn0", "dev vpn0"},
		"wg-quick": {lan + tunnel + `ip route add default dev vpn0 table 51820; ip rule add not fwmark 51820 table 51820
			ip rule add table main suppress_prefixlength 0`, "dev vpn0"},
		"exit node": {lan + tunnel + `ip route add default dev vpn0 table 52; ip rule add pref 5270 table 52
			ip rule add pref 5210 fwmark 0x80000/0xff0000 table main`, ""},
		"a route of its own": {lan + "ip route add 10.40.0.53 via 192.168.1.3", ""},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.sh("ip link add eth0 up type bridge; ip addr add 192.168.1.2/24 dev eth0; " + c.script)

			var captures, reaches bool
			var before, after string
			h.in(func() {
				captures = underlay.MeshWouldShadow(cutOffServer)
				before = underlay.BypassCommand(cutOffServer, cutOffRange)
			})
			h.tunnel()
			h.apply()
			h.in(func() {
				reaches, after = underlay.Reaches(cutOffServer), underlay.BypassCommand(cutOffServer, cutOffRange)
			})
			if want := c.bypass != ""; captures != want || reaches == want {
				t.Fatalf("MeshWouldShadow = %t, then Reaches = %t; want it captured: %t", captures, reaches, want)
			}
			if !captures {
				return
			}
			if want := "ip route add 10.40.0.53 " + c.bypass; before != want || after != want {
				t.Fatalf("the command is %q, and with the mesh %q; want %q", before, after, want)
			}

			h.sh(after)
			h.apply()
			h.in(func() {
				all, err := underlay.Bypasses()
				if !underlay.Reaches(cutOffServer) || fmt.Sprint(all, err) != "[10.40.0.53] <nil>" {
					t.Errorf("after the command, Reaches = %t and Bypasses = %v, %v", underlay.Reaches(cutOffServer), all, err)
				}
			})
		})
	}
}

// Another container network has such routes to its local containers.
func TestRouteToNeighbourIsNoBypass(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.sh(`ip link add eth0 up type bridge; ip addr add 10.40.0.2/32 dev eth0; ip route add 10.40.0.1 dev eth0
		ip route add default via 10.40.0.1; ip link add cali1 up type bridge; ip route add 10.40.0.7 dev cali1`)
	h.in(func() {
		if all, err := underlay.Bypasses(); len(all) > 0 || err != nil {
			t.Errorf("got %v, %v; want none", all, err)
		}
	})
}

func TestTCPPeers(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	gateway := newSpace(t)
	h.sh("ip link add eth0 up type veth peer name eth0 netns " + gateway.path() +
		"; ip addr add 192.168.1.2/24 dev eth0; ip route add default via 192.168.1.1")
	gateway.sh("ip link set eth0 up; ip addr add 192.168.1.1/24 dev eth0")
	h.sink(22) // a dual-stack socket
	gateway.sink(80)
	connect := func(s *space, from, to string) {
		t.Helper()
		s.in(func() {
			d := net.Dialer{Timeout: patience, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			conn, err := d.Dial("tcp", to)
			if err != nil {
				t.Error(err)
				return
			}
			t.Cleanup(func() { conn.Close() })
		})
	}

	gateway.sh("for a in 10.40.0.1 10.40.0.2 10.40.0.3 10.40.0.4 10.40.0.5 10.60.0.1; do ip addr add $a dev eth0; done")
	connect(gateway, "10.40.0.1", "192.168.1.2:22")
	connect(h.space, "192.168.1.2", "10.40.0.2:80")
	connect(h.space, "192.168.1.2", "10.60.0.1:80") // outside the range
	h.sh("ip route add 10.40.0.3 via 192.168.1.1")
	connect(h.space, "192.168.1.2", "10.40.0.3:80")

	// This stands for a connection that was opened from an exposed address before a reset.
	h.sh("ip addr add 10.40.0.9 dev eth0")
	gateway.sh("ip route add 10.40.0.9 via 192.168.1.2")
	connect(h.space, "10.40.0.9", "10.40.0.4:80")
	h.sh("ip addr del 10.40.0.9/32 dev eth0")

	// This one has a lower MSS than its route, as when the host has learned the path MTU of a VPN.
	h.sh("ip route add 10.40.0.5 via 192.168.1.1 mtu 1400")
	connect(gateway, "10.40.0.5", "192.168.1.2:22")
	h.sh("ip route del 10.40.0.5")

	h.in(func() {
		const want = "[10.40.0.1 10.40.0.2 10.40.0.3 10.40.0.4 10.40.0.5 10.60.0.1] [10.40.0.1 10.40.0.2 10.40.0.5] <nil>"
		if got := fmt.Sprint(underlay.TCPPeers(cutOffRange)); got != want {
			t.Errorf("got %s, want %s", got, want)
		}
	})
}

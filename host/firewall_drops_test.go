package host

import (
	"net"
	"net/netip"
	"testing"
	"time"
)

// dropCase is a datagram, and the reason under which it must be dropped. No other rule with that reason matches it.
// Port 0 stands for an unsolicited echo reply, which conntrack finds invalid.
type dropCase struct {
	name     string
	sender   *space
	from, to string
	reason   string
}

// checkDrops looks at the counters rather than at a receiver, because many rules have a second one behind them.
func (h *testHost) checkDrops(cases []dropCase) {
	for _, c := range cases {
		send := c.sender.sender(netip.MustParseAddr(c.from), netip.MustParseAddrPort(c.to))
		h.t.Run(c.name, func(t *testing.T) {
			dropped := func() (n uint64) {
				h.in(func() {
					counts, err := h.h.Dropped()
					if err != nil {
						t.Error(err)
					}
					n = counts[c.reason]
				})
				return n
			}

			const count = 50 // more than the kernel's own packets, such as router solicitations
			want := dropped() + count
			for range count {
				send()
			}
			for wait := time.Millisecond; dropped() < want; wait *= 2 {
				if wait > patience/2 {
					t.Fatalf("the datagram from %s to %s was not dropped as %q", c.from, c.to, c.reason)
				}
				time.Sleep(wait)
			}
		})
	}
}

// sender returns a function that sends the packet of a dropCase.
func (s *space) sender(from netip.Addr, to netip.AddrPort) func() {
	if to.Port() != 0 {
		udp := s.bind(root, withPort(from, 0))
		return func() { udp.say(to) }
	}

	var icmp net.PacketConn
	var err error
	s.in(func() { icmp, err = net.ListenPacket("ip4:icmp", from.String()) })
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { icmp.Close() })
	return func() { icmp.WriteTo([]byte{0, 0, 0xff, 0xff, 0, 0, 0, 0}, &net.IPAddr{IP: to.Addr().AsSlice()}) }
}

// behindTunnel returns a namespace whose packets arrive by the host's tunnel, whatever their addresses.
func (h *testHost) behindTunnel() *space {
	other := newTestHost(h.t)
	join(h.t, h.tunnel(), other.tunnel())
	other.sh("ip link set weftwg up; ip route add default dev weftwg")
	return other.space
}

func TestDropRules(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.openLAN()
	tunnel := h.behindTunnel()
	self := h.space
	h.c.OwnedPrefixes, h.c.Clients.Addrs = parsePrefixes("10.32.0.0/24"), parsePrefixes("10.33.4.2/22")
	h.c.Routes.Accepted = []Route{{Prefix: netip.MustParsePrefix("198.18.0.0/24"), Sources: parsePrefixes("10.40.0.0/24")}}
	h.c.Routes.Exported = []Route{{Prefix: netip.MustParsePrefix("192.0.2.0/24"), Sources: parsePrefixes("10.42.0.0/24")}}
	h.c.DNSSocketPort = 253
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("ip route add default via 169.254.53.1")
	// The firewall must hold even if routes lead out of the mesh.
	h.sh(`ip route add 10.41.0.0/24 via 192.0.2.2; ip route add fd57:4e1f:aa01:9::/64 dev lan0 table 87
		iptables -t nat -A PREROUTING -p udp --dport 8080 -j DNAT --to 203.0.113.1
		sysctl -qw net.ipv4.conf.weftwg.rp_filter=0`)
	tunnel.sh("ip addr add 10.42.0.1/32 dev lo")
	lan.sh("ip route add ::/0 via 2001:db8:9::1; ip route add 2001:db8:9::3 via 2001:db8:9::1")

	const member, misrouted = "fd57:4e1f:aa01:2::2", "[fd57:4e1f:aa01:9::9]:9"
	const outside = "other subnet, spoofed or to outside"
	h.checkDrops([]dropCase{
		{"lan-to-container", lan, "192.0.2.2", "10.32.0.1:9", "not from the mesh"},
		{"lan-to-tunnel", lan, "192.0.2.2", "10.40.0.2:9", "not from the mesh"},
		{"forward-mesh-source", lan, "10.40.0.1", "203.0.113.1:9", fromMesh},
		{"forward-mesh-destination", lan, "192.0.2.2", "10.41.0.1:9", toMesh},
		{"forward-control-source", lan, member, "[2001:db8:9::3]:9", fromMesh},
		{"forward-control-destination", lan, "2001:db8:9::2", misrouted, toMesh},
		{"tunnel-to-lan", tunnel, "10.40.0.1", "192.0.2.2:9", "not for a container here"},
		{"tunnel-to-host", tunnel, "10.40.0.1", "169.254.53.1:9", "no other service of the host"},
		{"route-to-published-port", tunnel, "10.42.0.1", "192.0.2.1:8080", "no other service of the host"},
		{"route-invalid", tunnel, "10.42.0.1", "192.0.2.2:0", "invalid, so not masqueraded"},
		{"tunnel-to-route", tunnel, "10.40.0.1", "198.18.0.1:9", outside},
		{"container-to-route", a, "10.32.0.1", "198.18.0.1:9", "no gateway for this network"},
		{"client-to-other-subnet", tunnel, "10.33.4.2", "10.32.0.1:9", outsideNetworks},
		{"tunnel-in-itself", self, testControl.String(), "[" + member + "]:6783", "a tunnel in itself"},
		{"host-to-tunnel", self, "192.0.2.1", "10.40.0.2:9", "the host is not in the mesh"},
		{"host-to-container", self, "192.0.2.1", "10.32.0.1:9", "the host is not in the mesh"},
		{"send-control-source", self, testControl.String(), "[2001:db8:9::2]:9", fromMesh},
		{"send-control-destination", self, "2001:db8:9::1", misrouted, toMesh},
		{"dns-socket-port", self, "169.254.53.1", "169.254.53.1:253", "no other service of the host"},
	})
}

func TestDualStackNodeDropRules(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.lan()
	h.tunnel()
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.c.OwnedPrefixes = parsePrefixes("10.32.1.0/24")
	h.apply()
	a := h.pod("a", "10.32.1.2/12")

	h.checkDrops([]dropCase{
		{"tunnel-in-itself", h.space, "10.32.1.1", "10.32.2.2:6783", "a tunnel in itself"},
		{"unused-address", h.space, "10.32.1.1", "10.32.1.77:9", "no container has it"},
		{"invalid", a, "10.32.1.2", "192.0.2.2:0", "invalid, so not masqueraded"},
		{"pod-to-control", a, twinOf("10.32.1.2"), withPort(testControl, 6796), "no other service of the host"},
	})
}

// The bridge chooses the receivers of a multicast packet by its source, so a forged one would cross subnets.
func TestSpoofedMulticastIsDropped(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	const group = "239.1.2.3:99"
	heard := h.container("receiver", "10.32.1.1/24").listen(group)
	h.container("neighbour", "10.32.1.2/24").sendToGroup(group)
	if !heard(patience) {
		t.Fatal("the neighbour's packet did not arrive")
	}

	forger := h.container("forger", "10.32.2.1/24")
	forger.sh("ip addr add 10.32.1.2/32 dev ethwe")
	forger.send("10.32.1.2", group)
	if heard(moment) {
		t.Error("a packet with the neighbour's address arrived from another subnet")
	}
}

package host

import (
	"fmt"
	"net/netip"
	"strings"
	"testing"
	"time"
)

// seenBy returns the address with which a new flow of the container mail arrives at a server.
func (l *exitLab) seenBy(t *testing.T, server socket) string {
	t.Helper()
	return openFlow(t, l.mail.bind(root, "10.32.8.1:0"), server).Addr().String()
}

// plug gives the gateway another interface, with the address SUBNET.1/24, and returns the neighbor at SUBNET.2.
func (l *exitLab) plug(t *testing.T, link, subnet string) *space {
	t.Helper()
	neighbor := newSpace(t)
	l.gateway.sh(fmt.Sprintf("ip link add %s up type veth peer name eth0 netns %s; ip addr add %s.1/24 dev %[1]s",
		link, neighbor.path(), subnet))
	neighbor.sh(fmt.Sprintf("sysctl -qw net.ipv4.ip_forward=0; ip link set eth0 up; ip addr add %s.2/24 dev eth0; "+
		"ip route add default via %[1]s.1", subnet))
	return neighbor
}

func TestExitObeysSNATRules(t *testing.T) {
	t.Parallel()
	const firewalld = "table ip other { chain nat { type nat hook postrouting priority srcnat + 10; %s; }; }"
	for _, c := range []struct{ name, script, want string }{
		{"iptables", "iptables -t nat -A POSTROUTING -o lan0 -j SNAT --to " + exitAddress, exitAddress},
		{"priority of firewalld", "nft '" + fmt.Sprintf(firewalld, "oifname lan0 snat to "+exitAddress) + "'", exitAddress},
		{"rule for other traffic", "iptables -t nat -A POSTROUTING -p tcp -j SNAT --to " + exitAddress, "192.0.2.1"},
		{"accept without translation", "iptables -t nat -A POSTROUTING -j ACCEPT", "192.0.2.1"},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			l := newExitLab(t)
			l.gateway.sh(c.script)

			// Of two chains with the same priority, the newer one would come first.
			exported := l.gateway.c.Routes.Exported
			for _, routes := range [][]Route{nil, exported} {
				l.gateway.c.Routes.Exported = routes
				l.gateway.apply()
			}

			if got := l.seenBy(t, l.server); got != c.want {
				t.Errorf("the server sees %s, want %s", got, c.want)
			}
		})
	}
}

func TestLANRouteOfExitNodeIgnoresSNATRules(t *testing.T) {
	t.Parallel()
	for name, subnet := range map[string]string{"private LAN": "192.168.1", "public LAN": "203.0.113"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newExitLab(t)
			printer := l.plug(t, "eth1", subnet).bind(root, subnet+".2:9")
			l.gateway.sh("iptables -t nat -A POSTROUTING -s 10.0.0.0/8 -j SNAT --to " + exitAddress)

			routes := exitFor("10.32.8.0/24")
			routes[0].Except = parsePrefixes(subnet + ".0/24")
			routes = append(routes, Route{Prefix: routes[0].Except[0], Sources: routes[0].Sources})
			l.home.c.Routes.Accepted, l.gateway.c.Routes.Exported = routes, routes
			l.home.apply()
			l.gateway.apply()

			if got, want := l.seenBy(t, printer), subnet+".1"; got != want {
				t.Errorf("the LAN sees %s, want %s", got, want)
			}
		})
	}
}

func TestExitNodeOpensAllNextHops(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()

	// A lookup of one address finds one next hop, so there are more of them than findExits has samples.
	h.sh(`sysctl -qw net.ipv4.ip_forward=0
		for i in 1 2 3 4 5 6; do
			ip link add eth$i up type veth peer name end$i; ip link set end$i up; ip addr add 192.168.$i.1/24 dev eth$i
		done
		ip route add default $(for i in 1 2 3 4; do echo nexthop via 192.168.$i.2; done)
		ip route add default via 192.168.5.2 metric 500
		ip route add default via 192.168.6.2 table 100; ip rule add from 192.168.6.1 lookup 100`)
	h.c.Routes.Exported = exitFor("10.32.8.0/24")
	h.apply()

	for _, c := range []struct{ name, links, want string }{
		{"next hops", "eth1 eth2 eth3 eth4", openedByWeft},
		{"backup route", "eth5", "0"},
		{"default route of another table", "eth6", "0"},
	} {
		t.Run(c.name, func(t *testing.T) {
			for link := range strings.FieldsSeq(c.links) {
				if got := h.sh("cat /proc/sys/net/ipv4/conf/" + link + "/forwarding"); got != c.want+"\n" {
					t.Errorf("forwarding on %s is %q, want %s", link, got, c.want)
				}
			}
		})
	}
}

// docs/exit-node.md states both limits.
func TestExitIgnoresPolicyRouting(t *testing.T) {
	t.Parallel()
	withSecondUplink := func(t *testing.T, selection string) (l *exitLab, behindSecond socket) {
		l = newExitLab(t)
		second := l.plug(t, "eth1", "192.168.1")
		second.sh("ip addr add 198.51.100.10/32 dev lo")
		l.gateway.sh("ip route add default via 192.168.1.2 table 100; " + selection)
		l.gateway.apply()
		return l, second.bind(root, exitServer)
	}

	t.Run("marked traffic takes the uplink", func(t *testing.T) {
		t.Parallel()
		l, _ := withSecondUplink(t, "iptables -t mangle -A PREROUTING -s 10.32.8.0/24 -j MARK --set-mark 7; "+
			"ip rule add fwmark 7 lookup 100 pref 1000")
		if got := l.seenBy(t, l.server); got != "192.0.2.1" {
			t.Errorf("the server sees %s, want the address of the uplink", got)
		}
	})

	t.Run("traffic of a source rule is dropped", func(t *testing.T) {
		t.Parallel()
		l, behindSecond := withSecondUplink(t, "ip rule add from 10.32.8.0/24 lookup 100 pref 1000")
		client := l.mail.bind(root, "10.32.8.1:0")
		l.gateway.wantDropped(map[string]attempt{
			"to the second uplink": datagram(client, netip.MustParseAddrPort(exitServer), behindSecond),
		})
	})
}

// docs/routes.md warns that ufw, whose rules are in the chain FORWARD, does not filter a route.
func TestWhichRulesFilterARoute(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		table   string
		wait    time.Duration
		arrives bool
	}{{"filter", patience, true}, {"mangle", moment, false}} {
		t.Run(c.table, func(t *testing.T) {
			t.Parallel()
			l := newExitLab(t)
			l.gateway.sh("iptables -t " + c.table + " -A FORWARD -d 198.51.100.10 -p udp --dport 9 -j DROP")
			l.gateway.apply()

			if got := datagram(l.mail.bind(root, "10.32.8.1:0"), l.server.at, l.server)(c.wait); got != c.arrives {
				t.Errorf("the packet arrives: %t, want %t", got, c.arrives)
			}
		})
	}
}

package integration

import (
	"net/netip"
	"strings"
	"testing"

	"weft/internal/netlab"
)

// The public addresses of a rentedLab, which are reserved for documentation.
const (
	rentedPublicAddr = "203.0.113.7"
	homePublicAddr   = "192.0.2.7"
	strangerAddr     = "198.51.100.10"
)

// rentedLab has a rented server, and a home server behind a NAT. The internet is one more host, which routes between
// the two and has no way out of the lab. At strangerAddr, it tells each client its address: see seenAs.
type rentedLab struct {
	*netlab.Lab
	rented, home, nat, internet *netlab.Host
}

// newRentedLab creates the hosts, and starts neither weft nor Docker.
func newRentedLab(t *testing.T) *rentedLab {
	t.Helper()
	netlab.Require(t, "root", "nft")
	l := &rentedLab{Lab: newLab(t)}

	options := netlab.HostOptions{Addr: netip.MustParsePrefix(strangerAddr + "/24")}
	l.internet = newHosts(t, l.Lab, options, "internet")[0]
	on(t, l.internet, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.{all,eth0}.send_redirects=0")
	serveSource(t, l.internet)

	l.rented = l.publicHost(t, "host1", rentedPublicAddr)
	l.nat = l.publicHost(t, "nat", homePublicAddr)
	l.home = behindGateway(t, l.Lab, l.nat, 1, "host2", symmetric)

	// The home server counts the packets itself, because the NAT would drop those with a mesh address.
	on(t, l.home, `nft 'table ip uplink {
		counter direct {}
		chain out {
			type filter hook postrouting priority 200
			oifname eth0 ip daddr `+strangerAddr+` counter name direct
		}
	}'`)
	return l
}

// publicHost adds a host whose default route leads to the lab's internet.
func (l *rentedLab) publicHost(t *testing.T, name, addr string) *netlab.Host {
	t.Helper()
	prefix := netip.MustParsePrefix(addr + "/24")
	h := newHosts(t, l.Lab, netlab.HostOptions{Addr: prefix}, name)[0]

	nextHop := prefix.Masked().Addr().Next().String()
	on(t, l.internet, "ip addr replace "+nextHop+"/24 dev eth0")
	on(t, h, "ip route add default via "+nextHop)
	return h
}

// launch connects the two servers.
func (l *rentedLab) launch(t *testing.T) {
	t.Helper()
	launchMesh(t, []*netlab.Host{l.rented, l.home})
	waitPeers(t, l.rented, l.home)
}

// serveNames starts a DNS server at strangerAddr, which is also the mail server of example.org.
func (l *rentedLab) serveNames(t *testing.T) {
	t.Helper()
	_, err := l.internet.Start("dnsmasq", "dnsmasq", "--keep-in-foreground", "--log-facility=-", "--log-queries",
		"--conf-file=/dev/null", "--pid-file=", "--user=root", "--no-resolv", "--no-hosts", "--local=/#/",
		"--mx-host=example.org,mx.example.org", "--host-record=mx.example.org,"+strangerAddr)
	if err != nil {
		t.Fatal(err)
	}
	answers(t, l.internet, "^"+strangerAddr+"$", "dig", "+short", "@"+strangerAddr, "mx.example.org")
}

// usedHomeUplink reports whether the home server has sent strangerAddr any packet outside the tunnel.
func (l *rentedLab) usedHomeUplink(t *testing.T) bool {
	t.Helper()
	return !strings.Contains(on(t, l.home, "nft list counter ip uplink direct"), "packets 0 ")
}

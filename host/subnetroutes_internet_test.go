package host

import (
	"net/netip"
	"slices"
	"testing"

	"weft/internal/prefixes"
)

// This test sends nothing, because some of these addresses are those of clouds' metadata services.
func TestExitLeadsOnlyToPublicAddresses(t *testing.T) {
	exit := Route{Prefix: Internet, Except: parsePrefixes("198.51.100.128/25")}
	excluded := parsePrefixes("0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "168.63.129.16/32",
		"169.254.0.0/16", "172.16.0.0/12", "192.0.0.0/24", "192.168.0.0/16", "198.18.0.0/15", "224.0.0.0/3",
		"198.51.100.128/25")

	destinations := exit.Destinations()
	for _, p := range append(parsePrefixes("::/0"), excluded...) {
		if slices.ContainsFunc(destinations, p.Overlaps) {
			t.Errorf("the exit leads into %v", p)
		}
	}
	if missing := prefixes.Subtract(Internet, slices.Concat(destinations, excluded)); len(missing) > 0 {
		t.Errorf("the exit does not lead to %v", missing)
	}
}

const (
	exitServer  = "198.51.100.10:9"
	exitAddress = "203.0.113.7" // the gateway's public one
)

// exitLab has a gateway that is the exit of the container mail at home. Each host's uplink ends in a namespace of its
// own, and both of these have exitServer.
type exitLab struct {
	home, gateway *testHost
	mail          *space
	server, leak  socket // behind the uplinks of the gateway and of home
	internet      *space // which has server
}

func newExitLab(t *testing.T) *exitLab {
	l := &exitLab{home: newTestHost(t), gateway: newTestHost(t)}
	l.gateway.c.Control = testControl.Next()
	join(t, l.home.tunnel(), l.gateway.tunnel())

	uplink := l.home.lan()
	l.internet = l.gateway.lan()
	for _, s := range []*space{uplink, l.internet} {
		s.sh("sysctl -qw net.ipv4.ip_forward=0; ip addr add 198.51.100.10/32 dev lo")
	}
	l.server, l.leak = l.internet.bind(root, exitServer), uplink.bind(root, exitServer)
	l.gateway.sh("ip addr add " + exitAddress + "/32 dev lan0")

	l.home.c.Routes.Accepted, l.gateway.c.Routes.Exported = exitFor("10.32.8.0/24"), exitFor("10.32.8.0/24")
	l.home.apply()
	l.gateway.apply()
	l.mail = l.home.containerWithExit("mail", "10.32.8.1/24")
	return l
}

func exitFor(subnets ...string) []Route {
	return []Route{{Prefix: Internet, Sources: parsePrefixes(subnets...)}}
}

// containerWithExit attaches a container that keeps its route to the exit, whether or not it may use it.
func (h *testHost) containerWithExit(key, addr string) *space {
	h.t.Helper()
	s := h.container(key, addr)
	p := h.port(s, key, addr)
	p.Routes = []InterfaceRoute{{Prefix: Internet, Source: p.Addrs[0].Addr()}}
	h.must(func() error { _, err := h.h.Attach(p); return err })
	return s
}

func (s *space) must(f func() error) {
	s.t.Helper()
	var err error
	s.in(func() { err = f() })
	if err != nil {
		s.t.Fatal(err)
	}
}

func TestExitNeedsBothHosts(t *testing.T) {
	t.Parallel()
	l := newExitLab(t)
	db := l.home.containerWithExit("db", "10.32.9.1/24").bind(root, "10.32.9.1:0")
	offer := func(accepted, exported []Route) {
		l.home.c.Routes.Accepted, l.gateway.c.Routes.Exported = accepted, exported
		l.home.apply()
		l.gateway.apply()
	}
	without, with := exitFor("10.32.8.0/24"), exitFor("10.32.8.0/24", "10.32.9.0/24")
	arrives := datagram(db, l.server.at, l.server)

	offer(without, with)
	if arrives(moment) {
		t.Error("the gateway alone has opened the network")
	}

	offer(with, without)
	if arrives(moment) {
		t.Error("the accepting host alone has opened the network")
	}

	offer(with, with)
	if from := openFlow(t, db, l.server); from.Addr().String() != "192.0.2.1" {
		t.Errorf("the server sees %v, want the address of the gateway's uplink", from)
	}
}

// Each host must keep the internet out without the other's firewall.
func TestExitAdmitsOnlyReplies(t *testing.T) {
	t.Parallel()
	l := newExitLab(t)
	near := l.gateway.containerWithExit("near", "10.32.8.2/24").bind(root, "10.32.8.2:0")
	far := l.mail.bind(root, "10.32.8.1:0")
	openFlow(t, near, l.server)
	openFlow(t, far, l.server)

	stranger := l.internet.bind(root, "198.51.100.10:0")
	l.gateway.wantDropped(map[string]attempt{"to the gateway's container": datagram(stranger, near.at, near)})
	l.home.wantDropped(map[string]attempt{"through an open gateway": datagram(stranger, far.at, far)})
}

func TestExitNeverUsesOwnUplink(t *testing.T) {
	t.Parallel()
	for name, outage := range map[string]func(*testHost){
		"stop":            func(h *testHost) { h.must(h.h.Stop) },
		"no-tunnel":       func(h *testHost) { h.sh("ip link del weftwg") },
		"no-policy-rules": func(h *testHost) { h.sh("while ip rule del iif weft; do :; done") },
		"no-firewall":     func(h *testHost) { h.sh("ip link del weftwg; nft flush ruleset") },
		"gateway-down":    func(h *testHost) { h.c.Routes.Accepted = exitFor(); h.apply() },
		"withdrawn":       func(h *testHost) { h.c.Routes = Routes{}; h.apply() }, // or evicted, or rolled back
	} {
		t.Run(name, func(t *testing.T) {
			l := newExitLab(t)
			client := l.mail.bind(root, "10.32.8.1:0")
			openFlow(t, client, l.server)
			outage(l.home)
			leaks := datagram(client, l.leak.at, l.leak)
			l.mail.send("", exitServer) // a new flow
			if leaks(moment) {
				t.Fatal("a packet has left by the host's own uplink")
			}

			// This is the exception in SECURITY.md.
			l.home.sh("nft flush ruleset; while ip rule del iif weft; do :; done")
			if !leaks(patience) {
				t.Error("no packet leaves without the firewall and the policy rules either")
			}
		})
	}
}

func TestExitLeavesHostAlone(t *testing.T) {
	t.Parallel()
	l := newExitLab(t)
	if !datagram(l.home.bind(root, "192.0.2.1:0"), l.leak.at, l.leak)(patience) {
		t.Error("the host's own traffic does not take its uplink")
	}

	// Without the exit, a host has the rules and routes of one that has never had it.
	never := newTestHost(t)
	never.tunnel()
	never.lan()
	never.apply()
	never.container("mail", "10.32.8.1/24")
	l.home.c.Routes = Routes{}
	l.home.apply()
	const state = "(nft -s list table inet weft; ip rule; ip -4 route show table all proto 87) | sed 's/ linkdown//' | sort"
	if got, want := l.home.sh(state), never.sh(state); got != want {
		t.Errorf("after the exit:\n%s\nwant:\n%s", got, want)
	}
}

func TestExitNodeOpensOnlyItsUplink(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.lan()
	h.sh(`sysctl -qw net.ipv4.ip_forward=0
		ip link add eth1 up type veth peer name end; ip link set end up; ip addr add 192.168.1.1/24 dev eth1`)
	h.c.Routes.Exported = exitFor("10.32.8.0/24")
	h.apply()
	if got := h.sh("cd /proc/sys/net/ipv4/conf; cat lan0/forwarding eth1/forwarding"); got != openedByWeft+"\n0\n" {
		t.Errorf("forwarding on the uplink and on the LAN is %q", got)
	}

	h.sh("ip route del default")
	h.in(func() {
		if h.h.CanExport(Internet) {
			t.Error("a host without a default route offers the exit")
		}
	})
}

// publish forwards UDP port 90 of the host to port 9 of a container, on a bridge like docker_gwbridge.
func (h *testHost) publish(s *space) {
	h.sh(`ip link add docker0 up type bridge; ip addr add 172.18.0.1/24 dev docker0
		ip link add port0 up master docker0 type veth peer name eth1 netns ` + s.path() + `
		iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p udp --dport 90 -j DNAT --to 172.18.0.2:9`)
	s.sh("ip addr add 172.18.0.2/24 dev eth1; ip link set eth1 up; ip route add default via 172.18.0.1")
	s.echoAt("172.18.0.2:9")
}

// Delivery at the public address would bypass the provider's firewall.
func TestExitNodeIsClosed(t *testing.T) {
	t.Parallel()
	l := newExitLab(t)
	near := l.gateway.containerWithExit("near", "10.32.8.2/24")
	l.gateway.echoAt(exitAddress + ":9")
	l.gateway.publish(newSpace(t))
	l.gateway.sh("iptables -t nat -A PREROUTING -d " + exitAddress + " -p udp --dport 91 -j DNAT --to " + exitServer)

	for _, port := range []string{":9", ":90"} {
		l.internet.reaches(exitAddress + port)
		l.mail.misses(exitAddress + port)
		near.misses(exitAddress + port)
	}
	if datagram(l.mail.bind(root, "10.32.8.1:0"), netip.MustParseAddrPort(exitAddress+":91"), l.server)(moment) {
		t.Error("the exit leads to a port that the gateway forwards to another machine")
	}
}

// Translating the gateway's public address to its exposure would bypass the sender's check of the subnet. Translating
// the source for Docker's published ports would connect clients that the server's access rules deny.
func TestExitAddsNothingToExposure(t *testing.T) {
	t.Parallel()
	withAndWithout := func(t *testing.T, l *exitLab, to string) {
		for _, exit := range [][]Route{nil, l.gateway.c.Routes.Exported} {
			l.gateway.c.Routes.Exported = exit
			l.gateway.apply()
			if l.mail.ask("", to, moment) == nil {
				t.Errorf("with the routes %v, %s is reachable", exit, to)
			}
		}
	}

	// Until the gateway learns of mail's subnet, only home knows that mail is not on the default network.
	t.Run("nested subnet", func(t *testing.T) {
		l := newExitLab(t)
		l.gateway.c.Routes.Exported = exitFor("10.32.0.0/12")
		l.gateway.echo(9)
		l.gateway.expose(false, "10.32.0.9/12")
		l.home.container("web", "10.32.0.1/12").reaches("10.32.0.9:9")
		withAndWithout(t, l, "10.32.0.9:9")
		withAndWithout(t, l, exitAddress+":9")
	})

	t.Run("server with access rules", func(t *testing.T) {
		l := newExitLab(t)
		l.gateway.publish(l.gateway.container("db", "10.32.8.2/24"))
		l.gateway.c.Access.Guarded = []netip.Addr{netip.MustParseAddr("10.32.8.2")}
		l.gateway.echo(9)
		l.gateway.expose(false, "10.32.8.9/24")
		l.mail.reaches("10.32.8.9:9")
		l.internet.reaches(exitAddress + ":90")
		withAndWithout(t, l, "10.32.8.9:90")
		withAndWithout(t, l, exitAddress+":90")
	})
}

func TestHasOtherDefaultRoute(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	s := h.containerWithExit("mail", "10.32.8.1/24")
	for _, step := range []struct {
		script string
		want   bool
	}{
		{"ip link add eth1 up type veth peer name end; ip route add unreachable default metric 2000", false},
		{"ip route add default dev eth1", true},
		{"ip route del default dev eth1; ip -6 route add default dev eth1", true},
	} {
		s.sh(step.script)
		if got, err := HasOtherDefaultRoute(s.path()); got != step.want || err != nil {
			t.Errorf("after %s: got %t, %v", step.script, got, err)
		}
	}
}

package host

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const publicAddr = "192.175.48.200"

// publicLab has two hosts. The first one has a publisher on two networks.
type publicLab struct {
	t         *testing.T
	one, two  *testHost
	publisher *Namespace
}

func newPublicLab(t *testing.T) *publicLab {
	l := &publicLab{t: t, one: newTestHost(t), two: newTestHost(t)}
	l.two.c.Control = testControl.Next()
	join(t, l.one.tunnel(), l.two.tunnel())
	for _, h := range []*testHost{l.one, l.two} {
		h.c.Publishers = addresses("10.32.0.9", "10.33.0.9")
		h.apply()
	}

	inside := l.one.container("publisher", "10.32.0.9/24", "10.33.0.9/24")
	var err error
	if l.publisher, err = OpenNamespace(int(inside.file.Fd())); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(l.publisher.Close)
	return l
}

// open connects to port 80 of an address from a source port, or from a new public one if that is 0.
func (l *publicLab) open(socketType, sourcePort int, addr string) net.Conn {
	l.t.Helper()
	ctx, cancel := context.WithTimeout(l.t.Context(), patience)
	defer cancel()

	to := netip.MustParseAddrPort(addr + ":80")
	var conn net.Conn
	var err error
	if sourcePort == 0 {
		conn, err = l.publisher.DialFor(ctx, socketType, true, to)
	} else {
		conn, err = l.publisher.dial(ctx, socketType, sourcePort, to)
	}
	if err != nil {
		l.t.Fatal(err)
	}
	l.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// wantSource checks the source that the server of identify sees.
func (l *publicLab) wantSource(conn net.Conn, want string) {
	l.t.Helper()
	if got, err := who(conn); err != nil || !strings.HasSuffix(got, " "+want) {
		l.t.Errorf("%s to %v: the server answers %q, %v; want the source %s",
			conn.RemoteAddr().Network(), conn.RemoteAddr(), got, err, want)
	}
}

var socketTypes = []int{unix.SOCK_STREAM, unix.SOCK_DGRAM}

// Servers trust private addresses, so a public client of a published port must not appear to have one. In all else, it
// is served like a private one.
func TestPublicClientsHaveAPublicSource(t *testing.T) {
	t.Parallel()
	container := func(h *testHost) *space { return h.container("server", "10.33.0.1/24") }
	with := func(setUp func(h *testHost)) func(*testHost) *space {
		return func(h *testHost) *space {
			setUp(h)
			return container(h)
		}
	}

	for name, newServer := range map[string]func(*testHost) *space{
		"a container":        container,
		"its second network": func(h *testHost) *space { return h.container("server", "10.32.0.1/24", "10.33.0.1/24") },
		"bridge netfilter": func(h *testHost) *space {
			h.sh("sysctl -eqw net.bridge.bridge-nf-call-iptables=1")
			return h.container("server", "10.32.0.1/24", "10.33.0.1/24")
		},
		"the fast path":          with((*testHost).loadFastPath),
		"beside an exposed host": with(func(h *testHost) { h.expose(false, "10.33.0.2/24") }),
		"on a node":              with(func(h *testHost) { h.lan(); h.c.Node.Enabled = true }),
		"behind an exit":         with(func(h *testHost) { h.c.Routes.Accepted = exitFor("10.32.0.0/12") }),
		"on an exit node":        with(func(h *testHost) { h.lan(); h.c.Routes.Exported = exitFor("10.32.0.0/12") }),
		"access rules": with(func(h *testHost) {
			rule := allow("10.33.0.9/32", 0, 0, 0)
			rule.To = IPv4{10, 33, 0, 1}
			h.c.Access = Access{Guarded: addresses("10.33.0.1"), Rules: []AllowRule{rule}}
		}),
		"an exposed host": func(h *testHost) *space {
			h.expose(false, "10.32.0.1/24", "10.33.0.1/24")
			return h.space
		},
	} {
		for _, where := range []string{"local", "remote"} {
			t.Run(name+"/"+where, func(t *testing.T) {
				t.Parallel()
				l := newPublicLab(t)
				server := newServer(map[string]*testHost{"local": l.one, "remote": l.two}[where])
				server.identify("server")

				const privatePort = 40000
				for _, socketType := range socketTypes {
					l.wantSource(l.open(socketType, privatePort, "10.33.0.1"), "10.33.0.9")
					conn := l.open(socketType, 0, "10.33.0.1")
					for range 3 {
						l.wantSource(conn, publicAddr)
					}
				}

				// More connections are refused than the kernel's rate limit for ICMP would answer.
				for range 10 {
					if _, err := server.dial("tcp", publicAddr+":113", patience); !errors.Is(err, unix.ECONNREFUSED) {
						t.Fatalf("a connection back to the client: %v, want a reset", err)
					}
				}
				if err := server.errorForDatagram(publicAddr+":113", patience); !errors.Is(err, unix.ECONNREFUSED) {
					t.Errorf("a datagram back to the client: %v, want port unreachable", err)
				}
			})
		}
	}
}

func TestPublicClientsOfVirtualIP(t *testing.T) {
	t.Parallel()
	l := newPublicLab(t)
	l.one.container("near", "10.32.0.1/24").identify("near")
	l.two.container("far", "10.33.0.2/24", "10.32.0.2/24").identify("far")
	for _, replica := range []string{"10.32.0.1", "10.32.0.2"} {
		l.one.serve(addresses(replica), nil)
		for _, socketType := range socketTypes {
			l.wantSource(l.open(socketType, 0, testVIP), publicAddr)
		}
	}
}

// Ports are reused, also for another address of a container, or for another container.
func TestPublicFlowsWithTheSamePorts(t *testing.T) {
	t.Parallel()
	l := newPublicLab(t)
	l.two.container("a", "10.32.0.1/24", "10.33.0.1/24").identify("a")
	l.two.container("b", "10.32.0.2/24", "10.33.0.2/24").identify("b")
	for _, addr := range []string{"10.33.0.1", "10.33.0.2", "10.32.0.1", "10.32.0.2"} {
		conn := l.open(unix.SOCK_DGRAM, 5000, addr)
		l.wantSource(conn, publicAddr)
		_ = conn.Close()
	}
}

// A published port keeps an idle flow for two minutes, during which the server may send again.
func TestPublicFlowsOutlastThePublishedPorts(t *testing.T) {
	t.Parallel()
	l := newPublicLab(t)
	// The table of release 0.17.0 has no policy for UDP.
	l.two.nft("flush table inet weft-timeouts; delete ct timeout inet weft-timeouts " + objectPublicFlow)
	l.two.restart()
	l.two.container("server", "10.32.0.1/24").identify("server")
	l.wantSource(l.open(unix.SOCK_DGRAM, 0, "10.32.0.1"), publicAddr)

	entry := regexp.MustCompile(`udp +17 (\d+) .*dst=` + publicAddr).FindStringSubmatch(l.two.sh("cat /proc/net/nf_conntrack"))
	if entry == nil {
		t.Fatal("conntrack has no entry for the flow")
	}
	if seconds, _ := strconv.Atoi(entry[1]); time.Duration(seconds)*time.Second <= 2*time.Minute {
		t.Errorf("conntrack forgets the flow in %d s, want more than two minutes", seconds)
	}
}

// Release 0.17.0 translates to 250.0.0.0/8, and its containers have no route to PublicSource.
func TestPublicClientsAcrossUpgrade(t *testing.T) {
	t.Parallel()
	l := newPublicLab(t)
	server, stranger := l.two.container("server", "10.32.0.1/24"), newSpace(t)
	server.identify("server")
	server.sh("ip route del " + publicAddr)
	l.two.nft("insert rule inet weft-services public-source ip saddr @publishers snat ip to 250.32.0.9")
	var open []net.Conn
	for _, socketType := range socketTypes {
		open = append(open, l.open(socketType, 0, "10.32.0.1"))
		l.wantSource(open[len(open)-1], "250.32.0.9")
	}

	// The second container's path leads to another namespace by now.
	l.two.container("departed", "10.32.0.2/24")
	l.two.c.Containers[0].NetNS, l.two.c.Containers[1].NetNS = server.path(), stranger.path()
	l.two.restart()
	l.two.apply()

	for i, socketType := range socketTypes {
		l.wantSource(open[i], "250.32.0.9")
		l.wantSource(l.open(socketType, 0, "10.32.0.1"), publicAddr)
	}
	stranger.lacksRoute(publicAddr)
}

func TestPublicSourceNeverLeavesTheHost(t *testing.T) {
	t.Parallel()
	const vpn = "ip route add default via 192.0.2.2 table 52; ip rule add pref 50 to " + publicAddr + " lookup 52"
	for name, setUp := range map[string]func(*testHost){
		"running":      func(*testHost) {},
		"a VPN":        func(h *testHost) { h.sh(vpn) },
		"an exit node": func(h *testHost) { h.c.Routes.Exported = exitFor("10.32.0.0/12"); h.apply() },
		"exposed":      func(h *testHost) { h.expose(true, "10.32.0.2/12") },
		"a node":       func(h *testHost) { h.c.Node.Enabled = true; h.apply(); h.sh(vpn) },
		"stopped":      func(h *testHost) { h.must(h.h.Stop); h.sh(vpn) },
		"no firewall":  func(h *testHost) { h.nft("flush ruleset") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h, bridged := newTestHost(t), newSpace(t)
			lan := h.lan()
			lan.echo(7)
			lan.nft("table ip tap { chain in { type filter hook prerouting priority 0; ip daddr " + publicAddr + " counter; }; }")
			h.sh("ip link add other up type veth peer eth0 netns " + bridged.path() + "; ip addr add 172.18.0.1/24 dev other")
			bridged.sh("ip addr add 172.18.0.2/24 dev eth0; ip link set eth0 up; ip route add default via 172.18.0.1")
			h.tunnel()
			h.apply()
			container := h.container("a", "10.32.0.1/12")
			setUp(h)

			for _, from := range []*space{container, bridged, h.space} {
				from.misses(publicAddr + ":7")
			}
			h.reaches("192.0.2.2:7") // sent later, on the same path
			if !strings.Contains(lan.sh("nft list table ip tap"), "packets 0 ") {
				t.Errorf("a packet for %s has left the host", publicAddr)
			}
		})
	}
}

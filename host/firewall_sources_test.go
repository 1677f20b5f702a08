package host

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

const root, nobody = 0, 65534

// as runs f in the namespace, as a user.
func (s *space) as(uid int, f func()) {
	s.in(func() { // its thread ends afterwards
		if _, _, errno := unix.RawSyscall(unix.SYS_SETRESUID, uintptr(uid), uintptr(uid), uintptr(uid)); errno != 0 {
			s.t.Errorf("become user %d: %v", uid, errno)
			return
		}
		f()
	})
}

// socket is a UDP socket that may have a foreign address.
type socket struct {
	*net.UDPConn
	at netip.AddrPort
}

// bind opens a socket as a user. In IPv4, only root can send from a foreign address.
func (s *space) bind(uid int, at string) socket {
	s.t.Helper()
	option := unix.IP_FREEBIND
	if uid == root {
		option = unix.IP_TRANSPARENT
	}
	config := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) (err error) {
		control := raw.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, option, 1) })
		return errors.Join(control, err)
	}}

	var c net.PacketConn
	err := errors.New("did not run")
	s.as(uid, func() { c, err = config.ListenPacket(context.Background(), "udp", at) })
	if err != nil {
		s.t.Fatalf("bind %s: %v", at, err)
	}
	s.t.Cleanup(func() { c.Close() })
	return socket{c.(*net.UDPConn), c.LocalAddr().(*net.UDPAddr).AddrPort()}
}

// say sends a datagram. It ignores errors, because a drop at the output hook is one.
func (s socket) say(to netip.AddrPort) { _, _ = s.WriteToUDPAddrPort([]byte("hello"), to) }

// next returns the source of the next datagram, which is invalid if none arrives in time.
func (s socket) next(wait time.Duration) netip.AddrPort {
	s.SetReadDeadline(time.Now().Add(wait))
	_, from, _ := s.ReadFromUDPAddrPort(make([]byte, 100))
	return from
}

// openFlow sends a datagram each way, and returns the client's address as the server sees it.
func openFlow(t *testing.T, client, server socket) netip.AddrPort {
	t.Helper()
	client.say(server.at)
	from := server.next(patience)
	server.say(from)
	if !client.next(patience).IsValid() {
		t.Fatalf("%v got no reply from %v", client.at, server.at)
	}
	return from
}

// attempt sends a packet that the firewall must drop, and reports whether it has arrived within wait.
type attempt func(wait time.Duration) bool

func datagram(from socket, to netip.AddrPort, receiver socket) attempt {
	return func(wait time.Duration) bool {
		from.say(to)
		return receiver.next(wait).IsValid()
	}
}

func (tunnel *tunnel) receives(from socket, to netip.AddrPort) attempt {
	return func(wait time.Duration) bool {
		for len(tunnel.out) > 0 {
			<-tunnel.out
		}

		from.say(to)
		for limit := time.After(wait); ; {
			select {
			case p := <-tunnel.out:
				if string(p[len(p)-len("hello"):]) == "hello" {
					return true
				}
			case <-limit:
				return false
			}
		}
	}
}

// wantDropped checks that the attempts fail, and that they succeed without the drops of weft's table inet.
func (h *testHost) wantDropped(attempts map[string]attempt) {
	h.t.Helper()
	for name, arrives := range attempts {
		if arrives(moment) {
			h.t.Errorf("a packet %s has arrived", name)
		}
	}

	h.sh(`nft -a list table inet weft |
		awk '$1 == "chain" { chain = $2 } / drop / { print "delete rule inet weft", chain, "handle", $NF }' | nft -f -`)
	for name, arrives := range attempts {
		if !arrives(patience) {
			h.t.Errorf("without the firewall, no packet %s arrives either", name)
		}
	}
}

// openLAN is like lan, with IPv6, and without the kernel's reverse path filter.
func (h *testHost) openLAN() *space {
	n := h.lan()
	h.sh(`ip addr add 2001:db8:9::1/64 dev lan0 nodad
		sysctl -qw net.ipv6.conf.all.forwarding=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.lan0.rp_filter=0`)
	n.sh("ip addr add 2001:db8:9::2/64 dev eth0 nodad; ip route add fd00::/8 via 2001:db8:9::1")
	n.reachesHost()
	return n
}

// reachesHost waits until IPv6 works on the LAN, which takes a moment after the link has come up.
func (s *space) reachesHost() {
	s.t.Helper()
	if err := s.icmp6("2001:db8:9::1", patience); err != nil {
		s.t.Fatalf("ping the host from the LAN: %v", err)
	}
}

func withPort(a netip.Addr, port int) string { return netip.AddrPortFrom(a, uint16(port)).String() }

// The router attributes a datagram to the member whose control address is its source.
func TestControlSourcesComeOnlyByTunnel(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.openLAN()
	h.tunnel()
	h.apply()

	member := h.c.ControlPrefix.Addr().Next()
	attempts := map[string]attempt{}
	for _, port := range []int{h.c.GossipPort, h.c.RelayPort, h.c.MulticastPort} {
		router := h.bind(root, withPort(h.c.Control, port))
		user, neighbour := h.bind(nobody, withPort(member, port)), lan.bind(root, withPort(member, port))
		router.say(neighbour.at) // conntrack now expects the reply
		attempts[fmt.Sprint("of a local user to port ", port)] = datagram(user, router.at, router)
		attempts[fmt.Sprint("from the LAN to port ", port)] = datagram(neighbour, router.at, router)
	}
	service := h.bind(root, "[2001:db8:9::1]:99")
	attempts["from the LAN with the host's own address"] = datagram(lan.bind(root, withPort(h.c.Control, 0)), service.at, service)
	router := h.bind(root, withPort(h.c.Control, 99))
	attempts["from the LAN to the control address"] = datagram(lan.bind(root, "[2001:db8:9::2]:0"), router.at, router)
	openFlow(t, h.bind(root, withPort(h.c.Control, 0)), router) // the router talks to itself

	h.wantDropped(attempts)
}

// A dual-stack node forwards known flows from outside into the tunnel, where peers trust its control address.
func TestDualStackNodeForwardsNoControlAddress(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.openLAN()
	tun := h.tunnel()
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.apply()

	router := h.bind(root, withPort(h.c.Control, h.c.RelayPort))
	member := netip.AddrPortFrom(h.c.ControlPrefix.Addr().Next(), uint16(h.c.RelayPort))
	if !tun.receives(router, member)(patience) {
		t.Fatal("the router's datagram does not enter the tunnel")
	}

	// The member's reply establishes the flow.
	reply := []byte{0x60, 0, 0, 0, 0, 8, unix.IPPROTO_UDP, 64}
	reply = append(append(reply, member.Addr().AsSlice()...), h.c.Control.AsSlice()...)
	port := []byte{byte(h.c.RelayPort >> 8), byte(h.c.RelayPort)}
	reply = append(append(append(reply, port...), port...), 0, 8, 0xff, 0xff)
	h.sh("sysctl -qw net.netfilter.nf_conntrack_checksum=0")
	if _, err := tun.file.Write(reply); err != nil {
		t.Fatal(err)
	}

	// Another program translates a port to the member's address.
	h.sh("ip6tables -t nat -A PREROUTING -p udp --dport 30000 -j DNAT --to " + member.Addr().String())
	translated := netip.MustParseAddrPort("[2001:db8:9::1]:30000")
	pod := h.container("a", "10.32.1.2/12").bind(root, twinOf("10.32.1.2:30001"))
	h.sh("ip6tables -t nat -A PREROUTING -p udp --dport 30001 -j DNAT --to " + pod.at.Addr().String())
	neighbour := lan.bind(root, router.at.String())

	h.wantDropped(map[string]attempt{
		"with the host's control address": tun.receives(neighbour, member),
		"to a member's control address":   tun.receives(lan.bind(root, "[2001:db8:9::2]:0"), translated),
		"to a NodePort from a control address": datagram(neighbour,
			netip.MustParseAddrPort("[2001:db8:9::1]:30001"), pod),
	})
}

// A machine on the LAN cannot send in a container's flows with its host.
func TestKnownFlowsAdmitNoMeshSourceFromOutside(t *testing.T) {
	t.Parallel()
	t.Run("node", func(t *testing.T) { nodeFlowsAdmitNoMeshSource(t) })

	t.Run("DNS", func(t *testing.T) {
		h := newTestHost(t)
		lan := h.openLAN()
		h.sh("ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0")
		h.c.DNS = append(h.c.DNS, netip.MustParseAddrPort("172.17.0.1:5353")) // queries to this port are tracked
		h.apply()
		server := h.bind(root, "172.17.0.1:5353")
		client := openFlow(t, h.container("a", "10.32.0.1/12").bind(root, "10.32.0.1:0"), server)

		// Docker's bridges do not verify sources, and the server chooses its answers and limits by them.
		docker := newSpace(t)
		h.sh("ip link add veth0 up master docker0 type veth peer eth0 netns " + docker.path() + `
			sysctl -qw net.ipv4.conf.docker0.rp_filter=0`)
		docker.sh("ip addr add 172.17.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1")
		gateway := h.bind(root, "169.254.53.1:53")
		openFlow(t, docker.bind(root, "172.17.0.2:0"), gateway)
		h.wantDropped(map[string]attempt{
			"from the LAN":         datagram(lan.bind(root, client.String()), server.at, server),
			"from a Docker bridge": datagram(docker.bind(root, client.String()), gateway.at, gateway),
		})
	})

	t.Run("exposed", func(t *testing.T) {
		h := newTestHost(t)
		lan := h.openLAN()
		h.tunnel()
		h.apply()
		container := h.container("a", "10.32.0.1/12").bind(root, "10.32.0.1:99")
		h.expose(true, "10.32.0.9/12")
		service := h.bind(root, withPort(hostEnd.Addr(), 99))
		openFlow(t, service, container)
		h.wantDropped(map[string]attempt{
			"in the host's flow": datagram(lan.bind(root, container.at.String()), service.at, service),
			"through the exposure": datagram(lan.bind(root, "10.32.0.1:0"),
				netip.MustParseAddrPort("10.32.0.9:99"), service),
		})
	})
}

func TestDualStackNodeFlowsAdmitNoMeshSource(t *testing.T) {
	t.Parallel()
	nodeFlowsAdmitNoMeshSource(t)
}

func nodeFlowsAdmitNoMeshSource(t *testing.T) {
	h := newTestHost(t)
	lan := h.openLAN()
	h.tunnel()
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.apply()
	pod := h.pod("a", "10.32.1.2/12")

	attempts := map[string]attempt{}
	for i, at := range h.families("192.0.2.1:99") {
		service := h.bind(root, at)
		client := openFlow(t, pod.bind(root, h.families("10.32.1.2:0")[i]), service)
		attempts["to "+at] = datagram(lan.bind(root, client.String()), service.at, service)
	}
	// The node reaches its own mesh address.
	for _, at := range h.families("10.32.1.1:99") {
		openFlow(t, h.bind(nobody, at[:len(at)-2]+"0"), h.bind(root, at))
	}

	h.wantDropped(attempts)
}

// The host keeps a connection over a route into the range that weft has not seen yet.
func TestHostKeepsFlowsOverNewRoute(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.lan()
	h.apply()
	h.sh("ip route add 10.40.0.0/24 via 192.0.2.2")
	openFlow(t, h.bind(nobody, "192.0.2.1:0"), lan.bind(root, "10.40.0.1:99"))
}

// IPV6_FREEBIND needs no privilege.
func TestDualStackUsersCannotSendAsContainers(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	tun := h.tunnel()
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.apply()
	pod := h.container("a", "10.32.1.2/12").bind(root, twinOf("10.32.1.2:99"))
	service := h.bind(root, twinOf("10.32.1.1:99"))
	for _, own := range []string{"10.32.1.1:0", "169.254.53.1:0"} {
		openFlow(t, h.bind(nobody, twinOf(own)), pod)
	}

	user := h.bind(nobody, twinOf("10.32.1.3:0"))
	h.wantDropped(map[string]attempt{
		"to the host":     datagram(user, service.at, service),
		"to a local pod":  datagram(user, pod.at, pod),
		"to a remote pod": tun.receives(user, netip.MustParseAddrPort(twinOf("10.32.2.2:99"))),
	})
}

// While the router is down, a user may be able to bind its ports, but cannot answer containers there.
func TestOnlyRootAnswersContainers(t *testing.T) {
	t.Parallel()
	for _, uid := range []int{root, nobody} {
		h := newTestHost(t)
		h.c.DNSSocketPort, h.c.CatalogPort = 253, 8500
		h.sh("sysctl -qw net.ipv4.ip_unprivileged_port_start=80")
		h.apply()
		a := h.container("a", "10.32.0.1/12")
		wait := map[int]time.Duration{root: patience, nobody: moment}[uid]

		client, server := a.bind(root, "10.32.0.1:0"), h.bind(uid, "169.254.53.1:253")
		client.say(netip.AddrPortFrom(BridgeAddr, 53))
		answered := datagram(server, server.next(patience), client)(wait)
		if answered != (uid == root) {
			t.Errorf("user %d answers DNS over UDP: %v", uid, answered)
		}

		for bound, public := range map[string]string{":253": "169.254.53.1:53", ":8500": "169.254.53.1:8500"} {
			var l net.Listener
			var err error
			h.as(uid, func() { l, err = net.Listen("tcp4", bound) })
			if err != nil {
				t.Fatal(err)
			}
			a.in(func() {
				c, err := net.DialTimeout("tcp", public, wait)
				if err == nil {
					c.Close()
				}
				if (err == nil) != (uid == root) {
					t.Errorf("connecting to the listener of user %d at %s: %v", uid, public, err)
				}
			})
			l.Close()
		}
	}
}

package host

import (
	"bytes"
	"net"
	"net/netip"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// errorLab is a host whose LAN overlaps the mesh, including the addresses of its own workloads and of remote ones.
type errorLab struct {
	*testHost
	lan, remote, local *space
}

const overlappedRemote, overlappedLocal, overlappedGateway = "10.32.6.1", "10.32.0.2", "10.32.5.2"

const behindGateway = "198.51.100.1"

func newErrorLab(t *testing.T, enable func(*testHost)) errorLab {
	h := newTestHost(t)
	l := errorLab{testHost: h, lan: h.lan(), remote: h.behindTunnel()}
	h.sh(`ip addr add 10.32.5.1/24 dev lan0
		ip route add 10.32.0.0/24 via 10.32.5.2; ip route add 10.32.6.0/24 via 10.32.5.2
		sysctl -qw net.ipv4.icmp_ratemask=0 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.lan0.send_redirects=0`)
	l.lan.sh("ip addr add " + overlappedGateway + "/24 dev eth0")
	l.remote.sh("ip addr add " + overlappedRemote + "/32 dev lo; ip addr add 10.32.0.50/32 dev lo")
	l.remote.sh("ip addr add " + behindGateway + "/32 dev lo")

	h.c.OwnedPrefixes = parsePrefixes("10.32.0.0/22")
	h.apply()
	l.local = h.container("a", overlappedLocal+"/12")
	l.local.sh("ip route add default via 169.254.53.1")
	enable(h)
	h.apply()
	h.sh("sysctl -qw net.ipv4.conf.weftwg.rp_filter=0 net.ipv4.conf.weft.rp_filter=0")
	return l
}

// sendWithTTL sends one datagram to a closed port.
func (s *space) sendWithTTL(from, to string, ttl int, text string) {
	s.t.Helper()
	s.must(func() error {
		fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
		if err != nil {
			return err
		}
		defer unix.Close(fd)
		if err := unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TTL, ttl); err != nil {
			return err
		}
		if err := unix.Bind(fd, &unix.SockaddrInet4{Addr: netip.MustParseAddr(from).As4()}); err != nil {
			return err
		}
		return unix.Sendto(fd, []byte(text), 0, &unix.SockaddrInet4{Addr: netip.MustParseAddr(to).As4(), Port: 9})
	})
}

func TestErrorsStayInMesh(t *testing.T) {
	t.Parallel()
	plain := func(*testHost) {}
	node := func(h *testHost) { h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.0.9/12")} }
	client := func(h *testHost) { node(h); h.c.Clients.Addrs = parsePrefixes("10.32.0.50/12", "10.32.0.51/12") }
	exposed := func(h *testHost) { h.expose(false, "10.32.0.30/12") }
	gateway := func(h *testHost) {
		h.c.Routes.Exported = []Route{{Prefix: netip.MustParsePrefix("192.0.2.0/24"), Sources: h.c.MeshPrefixes}}
	}
	accepting := func(h *testHost) {
		h.c.Routes.Accepted = []Route{{Prefix: netip.MustParsePrefix("198.51.100.0/24"), Sources: h.c.MeshPrefixes}}
	}
	unprivileged := func(h *testHost) { node(h); h.c.NoRewrites = true }

	// A node tracks all connections, so that each of its cases depends on one rule.
	for name, c := range map[string]struct {
		enable   func(*testHost)
		from, to string
		ttl      int
	}{
		"untracked":      {plain, overlappedRemote, "10.32.0.99", 1},
		"from-container": {node, overlappedLocal, "203.0.113.1", 1},
		"from-client":    {client, "10.32.0.50", "10.32.6.9", 1},
		"to-container":   {node, overlappedRemote, overlappedLocal, 1},
		"to-client":      {client, overlappedRemote, "10.32.0.51", 1},
		"to-unused":      {node, overlappedRemote, "10.32.1.99", 64},
		"to-node":        {node, overlappedRemote, "10.32.0.9", 64},
		"to-exposure":    {exposed, overlappedRemote, "10.32.0.30", 64},
		"to-route":       {gateway, overlappedRemote, "192.0.2.2", 1},
		"from-route":     {accepting, behindGateway, overlappedLocal, 1},
		"no-rewrites":    {unprivileged, overlappedRemote, overlappedLocal, 1},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			l := newErrorLab(t, c.enable)
			sender := l.remote
			if c.from == overlappedLocal {
				sender = l.local
			}

			sender.sendWithTTL(c.from, c.to, c.ttl, "secret")
			for wait := time.Millisecond; ; wait *= 2 {
				var dropped map[string]uint64
				l.must(func() (err error) {
					dropped, err = l.h.Dropped()
					return err
				})
				if dropped[toMesh] > 0 {
					break
				}
				if wait > patience/2 {
					t.Fatalf("no error was dropped, only %v", dropped)
				}
				time.Sleep(wait)
			}
		})
	}
}

func TestOverlappingLANGetsItsOwnErrors(t *testing.T) {
	t.Parallel()
	l := newErrorLab(t, func(*testHost) {})
	l.lan.sh("ip route add 10.32.6.0/24 via 10.32.5.1")
	var icmp net.PacketConn
	l.lan.must(func() (err error) {
		icmp, err = net.ListenPacket("ip4:icmp", overlappedGateway)
		return err
	})
	defer icmp.Close()
	icmp.SetDeadline(time.Now().Add(patience))

	// The host's own address, a destination outside the mesh, and one in another overlapping network.
	for _, to := range []string{"10.32.5.1", "203.0.113.1", "10.32.6.9"} {
		l.lan.sendWithTTL(overlappedGateway, to, 1, to)
		buf := make([]byte, 1500)
		n, _, err := icmp.ReadFrom(buf)
		if err != nil || !bytes.Contains(buf[:n], []byte(to)) {
			t.Fatalf("the error about a packet to %s is %q, %v", to, buf[:n], err)
		}
	}
}

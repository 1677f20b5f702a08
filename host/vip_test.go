package host

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
)

const testVIP = "250.32.0.7"

// identify answers each line on TCP port 80, and each datagram on UDP port 80, with a name and the client's address.
func (s *space) identify(name string) {
	s.t.Helper()
	var listener net.Listener
	var udp net.PacketConn
	var errs [2]error
	s.in(func() {
		listener, errs[0] = net.Listen("tcp4", ":80")
		udp, errs[1] = net.ListenPacket("udp4", ":80")
	})
	if err := errors.Join(errs[:]...); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { listener.Close(); udp.Close() })

	reply := func(from net.Addr) []byte {
		return fmt.Appendln(nil, name, netip.MustParseAddrPort(from.String()).Addr())
	}
	go func() {
		for conn, err := listener.Accept(); err == nil; conn, err = listener.Accept() {
			go func() {
				defer conn.Close()
				defer context.AfterFunc(s.t.Context(), func() { conn.Close() })()
				for lines := bufio.NewScanner(conn); lines.Scan(); {
					conn.Write(reply(conn.RemoteAddr()))
				}
			}()
		}
	}()
	go func() {
		buf := make([]byte, 100)
		for _, from, err := udp.ReadFrom(buf); err == nil; _, from, err = udp.ReadFrom(buf) {
			udp.WriteTo(reply(from), from)
		}
	}()
}

func (s *space) connect(network, addr string) (c net.Conn, err error) {
	s.in(func() { c, err = net.DialTimeout(network, addr+":80", patience) })
	if err == nil {
		s.t.Cleanup(func() { c.Close() })
	}
	return c, err
}

// who returns the reply of identify.
func who(c net.Conn) (string, error) {
	c.SetDeadline(time.Now().Add(patience))
	if _, err := c.Write([]byte("\n")); err != nil {
		return "", err
	}
	line, err := bufio.NewReader(c).ReadString('\n')
	return strings.TrimSpace(line), err
}

// replies opens the given number of connections and counts their replies.
func (s *space) replies(network, addr string, n int) map[string]int {
	s.t.Helper()
	counts := map[string]int{}
	for range n {
		c, err := s.connect(network, addr)
		reply := ""
		if err == nil {
			reply, err = who(c)
		}
		if err != nil {
			s.t.Fatalf("no reply over %s from %s: %v", network, addr, err)
		}
		counts[reply]++
	}
	return counts
}

func (h *testHost) serve(backends, others []netip.Addr) {
	h.t.Helper()
	h.setService(Service{Addr: netip.MustParseAddr(testVIP), Backends: backends, Others: others})
}

// setService sets one service. If only its replicas change, that must not need a full Apply.
func (h *testHost) setService(s Service) {
	h.t.Helper()
	h.in(func() {
		restarted := h.h.lastConfig == nil
		if !restarted {
			was := *h.h.lastConfig
			was.balancing, h.h.cache.config = h.h.balancing, &was // as while Watch runs
			h.h.cache.nftGeneration, _ = nft.Generation()
		}
		if err := h.h.SetServices([]Service{s}); err != nil {
			h.t.Error(err)
		}

		before, _ := nft.Generation()
		if err := h.h.Apply(h.c); err != nil {
			h.t.Error(err)
		}
		if after, _ := nft.Generation(); after != before && !restarted {
			h.t.Errorf("Apply changed the firewall after SetServices with %v", s)
		}
	})
}

func TestServices(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		far := newTestHost(t)
		join(t, h.tunnel(), far.tunnel())
		far.apply()
		client, a := h.container("client", "10.40.0.1/24", "10.32.0.1/16"), h.container("a", "10.32.0.2/16")
		a.identify("a")
		far.container("b", "10.32.1.1/16").identify("b")
		near, remote := addresses("10.32.0.2"), addresses("10.32.1.1")

		h.serve(append(near, remote...), nil)
		for _, network := range []string{"tcp", "udp"} {
			for from, want := range map[*space][2]string{
				client: {"a 10.32.0.1", "b 10.32.0.1"},
				a:      {"a 169.254.53.1", "b 10.32.0.2"},
			} {
				if got := from.replies(network, testVIP, 50); got[want[0]]*got[want[1]] == 0 || len(got) != 2 {
					t.Errorf("%s: replies %v, want %q", network, got, want)
				}
			}
		}

		apart := h.container("apart", "10.33.0.1/16")
		apart.run("ip", "route", "add", testVIP, "via", BridgeAddr.String(), "dev", containerLink, "onlink")
		for _, backends := range [][]netip.Addr{near, remote} {
			h.serve(backends, nil)
			apart.misses(testVIP + ":80")
		}

		stream, _ := client.connect("tcp", testVIP)
		flow, _ := client.connect("udp", testVIP)
		expect := func(when string, c net.Conn, want string) {
			t.Helper()
			if got, err := who(c); got != want+" 10.32.0.1" {
				t.Errorf("%s, %s got %q, want %s: %v", when, c.LocalAddr().Network(), got, want, err)
			}
		}
		expect("at first", flow, "b")
		h.serve(near, remote)
		expect("while b drains", flow, "b")
		h.in(func() {
			if err := h.h.EndFlows(func(_, backend netip.Addr) bool { return backend == remote[0] }, noneGone); err != nil {
				t.Error(err)
			}
		})
		expect("after EndFlows", stream, "b")
		expect("after EndFlows", flow, "a")

		h.serve(nil, remote)
		flow, _ = client.connect("udp", testVIP)
		if _, err := who(flow); !errors.Is(err, unix.ECONNREFUSED) {
			t.Errorf("UDP without backends: %v", err)
		}
		for _, others := range [][]netip.Addr{remote, nil} {
			h.serve(nil, others)
			h.run("ip", "route", "del", "10.32.0.1") // as if the subnet were exposed
			for range 20 {                           // more than ICMP would allow
				if _, err := client.connect("tcp", testVIP); !errors.Is(err, unix.ECONNREFUSED) {
					t.Fatalf("TCP without backends: %v", err)
				}
			}
		}

		h.serve(near, nil)
		if listed := h.run("nft", "list", "table", "inet", "weft-services"); !strings.Contains(listed, testVIP) {
			t.Errorf("the table lacks the virtual IP: %s", listed)
		}
		h.in(func() { h.h.SetServices(nil) })
		if left := h.sh("nft list ruleset; ip rule; ip route show table all"); strings.Contains(left, "250.") {
			t.Errorf("rules or routes for virtual IPs remain without services:\n%s", left)
		}
	})
}

// A connection attempt to a dead backend succeeds with its retransmission.
func TestForgetUnansweredConnections(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	tunnel := h.tunnel()
	h.apply()
	client := h.container("client", "10.32.0.1/16")
	h.container("a", "10.32.0.2/16").identify("a")
	h.serve(addresses("10.32.1.1"), nil)

	result := make(chan error)
	go func() { _, err := client.connect("tcp", testVIP); result <- err }()
	for p := range tunnel.out {
		if p[0]>>4 == 4 && p[9] == unix.IPPROTO_TCP {
			break
		}
	}

	h.serve(addresses("10.32.0.2"), addresses("10.32.1.1"))
	h.in(func() { h.h.EndFlows(func(_, _ netip.Addr) bool { return true }, noneGone) })
	if err := <-result; err != nil {
		t.Error(err)
	}
}

// Apply after Stop would undo it.
func TestServicesAfterStop(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	h.in(func() {
		err := errors.Join(h.h.Stop(), h.h.SetServices([]Service{{Addr: netip.MustParseAddr(testVIP)}}))
		if err != nil {
			t.Error(err)
		}
	})
	h.lacksRoute("10.32.0.0/12")
}

func TestVirtualSubnet(t *testing.T) {
	for subnet, want := range map[string]string{
		"10.33.1.7/24": "250.33.1.0/24",
		"10.32.0.1/12": "250.32.0.0/12",
		"8.1.0.1/7":    "250.0.0.0/8",
	} {
		if got := VirtualSubnet(netip.MustParsePrefix(subnet)).String(); got != want {
			t.Errorf("the virtual subnet of %s is %s, want %s", subnet, got, want)
		}
	}
}

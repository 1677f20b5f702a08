package host

import (
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/probe"
	"weft/internal/checksum"
)

func expectReset(t *testing.T, what string, c net.Conn) {
	t.Helper()
	c.SetReadDeadline(time.Now().Add(patience))
	if _, err := c.Read(make([]byte, 1)); !errors.Is(err, unix.ECONNRESET) {
		t.Errorf("%s: %v, want a reset", what, err)
	}
}

// A client is reset even if it only waits, and whether or not another replica is left.
func TestConnectionsOfGoneReplicasAreReset(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		h.run("sysctl", "-qw", "net.netfilter.nf_conntrack_tcp_loose=0") // the reset must not depend on a pickup
		client := h.container("client", "10.32.0.1/16")
		a, b := h.container("a", "10.32.0.2/16"), h.container("b", "10.32.0.3/16")
		first, second := addresses("10.32.0.2"), addresses("10.32.0.3")
		end := func(backend netip.Addr) {
			gone := func(_, a netip.Addr) bool { return a == backend }
			h.in(func() {
				if err := h.h.EndFlows(gone, gone); err != nil {
					t.Error(err)
				}
			})
		}

		h.serve(first, nil)
		waiting, _ := tcpPair(t, client, a, testVIP)
		halfClosed, _ := tcpPair(t, client, a, testVIP)
		halfClosed.CloseWrite()
		h.halfClosedTimeout()
		h.serve(second, nil)
		other, otherPeer := tcpPair(t, client, b, testVIP)

		end(first[0])
		expectReset(t, "waiting", waiting)
		expectReset(t, "half-closed", halfClosed)
		if err := deliver(otherPeer, other, patience); err != nil {
			t.Errorf("the other replica's connection: %v", err)
		}

		var l net.Listener
		var err error
		_, port, _ := net.SplitHostPort(waiting.RemoteAddr().String())
		b.in(func() { l, err = net.Listen("tcp", ":"+port) })
		if err != nil {
			t.Fatal(err)
		}
		defer l.Close()
		waiting.Close()
		d := net.Dialer{LocalAddr: waiting.LocalAddr(), Timeout: patience}
		client.in(func() { _, err = d.Dial("tcp", waiting.RemoteAddr().String()) })
		if err != nil {
			t.Errorf("a new connection with the same ports: %v", err)
		}

		h.serve(nil, nil)
		end(second[0])
		expectReset(t, "without replicas", other)
	})
}

// sendOutOfWindow sends a segment of the connection c in s that is correct but for its sequence number.
func sendOutOfWindow(t *testing.T, s *space, c, peer net.Conn) {
	t.Helper()
	from, to := netip.MustParseAddrPort(c.LocalAddr().String()), netip.MustParseAddrPort(c.RemoteAddr().String())
	var raw net.PacketConn
	var err error
	s.in(func() { raw, err = net.ListenPacket("ip4:tcp", from.Addr().String()) })
	if err != nil {
		t.Fatal(err)
	}
	defer raw.Close()

	if err := deliver(peer, c, patience); err != nil {
		t.Fatal(err)
	}
	raw.SetDeadline(time.Now().Add(patience))
	got := make([]byte, 200)
	for n := 0; n != int(got[12]>>4)*4+1; { // until the segment with that byte
		if n, _, err = raw.ReadFrom(got); err != nil {
			t.Fatal(err)
		}
	}

	seq, ack := binary.BigEndian.Uint32(got[4:]), binary.BigEndian.Uint32(got[8:])
	p := append(probe.Segment{From: from, To: to, Flags: nft.FlagACK}.Packet(ack+1<<30), 'x', 'x')
	tcp := p[probe.HeaderSize:]
	binary.BigEndian.PutUint32(tcp[8:], seq+1)
	binary.BigEndian.PutUint16(tcp[16:], 0)
	pseudo := binary.BigEndian.AppendUint16([]byte{0, unix.IPPROTO_TCP}, uint16(len(tcp)))
	binary.BigEndian.PutUint16(tcp[16:], ^checksum.Sum(pseudo, p[nft.Saddr:]))
	if _, err := raw.WriteTo(tcp, &net.IPAddr{IP: to.Addr().AsSlice()}); err != nil {
		t.Fatal(err)
	}
}

// See kubernetes/kubernetes#74839.
func TestOutOfWindowSegmentsEndNoConnection(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		client, replica := h.container("client", "10.32.0.1/16"), h.container("replica", "10.32.0.2/16")
		direct, directPeer := tcpPair(t, client, replica, "10.32.0.2")
		h.serve(addresses("10.32.0.2"), nil)

		for _, sender := range []string{"replica", "client"} {
			dialled, accepted := tcpPair(t, client, replica, testVIP)
			if sender == "replica" {
				sendOutOfWindow(t, replica, accepted, dialled)
			} else {
				sendOutOfWindow(t, client, dialled, accepted)
			}
			if err := errors.Join(deliver(dialled, accepted, patience), deliver(accepted, dialled, patience)); err != nil {
				t.Errorf("after a segment from the %s: %v", sender, err)
			}
		}
		h.in(func() {
			if dropped, err := h.h.Dropped(); dropped["invalid TCP segment"] != 2 {
				t.Errorf("Dropped = %v, %v; want 2 invalid TCP segments", dropped, err)
			}
		})

		// Conntrack has not seen this connection, so its reset is invalid too.
		direct.SetLinger(0)
		direct.Close()
		expectReset(t, "an aborted direct connection", directPeer)
	})
}

func TestClientAffinity(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	replicas := map[string]netip.Addr{}
	for name, addr := range map[string]string{"a": "10.32.1.1", "b": "10.32.1.2", "c": "10.32.1.3"} {
		h.container(name, addr+"/16").identify(name)
		replicas[name] = netip.MustParseAddr(addr)
	}
	var addrs []string
	for i := range 24 { // all of them choose the same of two replicas once in 8 million runs
		addrs = append(addrs, netip.AddrFrom4([4]byte{10, 32, 0, byte(i + 1)}).String()+"/16")
	}
	clients := h.container("clients", addrs...)

	serve := func(backends, standby string) {
		s := Service{Addr: netip.MustParseAddr(testVIP), Affinity: true}
		for name := range strings.FieldsSeq(backends) {
			s.Backends = append(s.Backends, replicas[name])
		}
		for name := range strings.FieldsSeq(standby) {
			s.Others, s.Standby = append(s.Others, replicas[name]), append(s.Standby, replicas[name])
		}
		h.setService(s)
	}

	// choices returns the replica of each client, as one letter.
	choices := func() (all string) {
		h.in(func() { h.h.EndFlows(func(_, _ netip.Addr) bool { return true }, noneGone) }) // a UDP port may be used again
		for _, p := range parsePrefixes(addrs...) {
			var seen string
			for _, d := range []net.Dialer{
				{LocalAddr: &net.TCPAddr{IP: p.Addr().AsSlice()}}, {LocalAddr: &net.UDPAddr{IP: p.Addr().AsSlice()}},
			} {
				clients.in(func() {
					d.Timeout = patience
					if c, err := d.Dial(d.LocalAddr.Network(), testVIP+":80"); err == nil {
						reply, _ := who(c)
						name, _, _ := strings.Cut(reply, " ")
						seen += name
						c.Close()
					}
				})
			}
			if len(seen) != 2 || seen[0] != seen[1] {
				t.Fatalf("%v reached the replicas %q, want the same one over TCP and UDP", p.Addr(), seen)
			}
			all += seen[:1]
		}
		return all
	}
	expect := func(when, want string) {
		t.Helper()
		if got := choices(); got != want {
			t.Errorf("%s: clients use %s, want %s", when, got, want)
		}
	}

	serve("a b", "")
	first := choices()
	if !strings.Contains(first, "a") || !strings.Contains(first, "b") {
		t.Errorf("the clients use the replicas %s, want both a and b", first)
	}

	serve("a b c", "")
	expect("with a further replica", first)
	h.h = New(h.h.log)
	serve("b c", "a")
	expect("after a restart, with a among the distant replicas", first)
	serve("c", "a")
	moved := strings.ReplaceAll(first, "b", "c")
	expect("without b", moved)
	serve("a b c", "")
	expect("when b is back", moved)

	h.c.Containers = h.c.Containers[:len(replicas)]
	h.apply()
	h.h.InvalidateCache()
	h.apply()
	if listed := h.sh("nft list map inet weft-services pins"); strings.Contains(listed, testVIP) {
		t.Errorf("departed clients are still pinned: %s", listed)
	}
}

func TestStopKeepsOnlyLocalReplicas(t *testing.T) {
	for _, name := range []string{"router", "no router", "draining"} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h, far := newTestHost(t), newTestHost(t)
			join(t, h.tunnel(), far.tunnel())
			h.apply()
			far.apply()
			client := h.container("client", "10.32.0.1/16")
			a, b := h.container("a", "10.32.0.2/16"), far.container("b", "10.32.1.1/16")
			a.identify("a")
			near, remote := addresses("10.32.0.2"), addresses("10.32.1.1")

			h.serve(near, nil)
			local, localPeer := tcpPair(t, client, a, testVIP)
			s := Service{Addr: netip.MustParseAddr(testVIP), Backends: remote, Others: near, Affinity: name == "no router"}
			h.setService(s)
			open, _ := tcpPair(t, client, b, testVIP)
			if name != "draining" {
				s.Backends, s.Others = append(near, remote...), nil
				h.setService(s)
			}
			if name == "no router" {
				h.h = New(h.h.log)
			}

			h.in(func() {
				if err := h.h.Stop(); err != nil {
					t.Error(err)
				}
			})
			if got := client.replies("tcp", testVIP, 20); got["a 10.32.0.1"] != 20 {
				t.Errorf("replies = %v, want all 20 from the local replica a", got)
			}
			expectReset(t, "the connection to the other host", open)
			if err := deliver(localPeer, local, patience); err != nil {
				t.Errorf("the local connection: %v", err)
			}
		})
	}
}

// noneGone makes EndFlows reset no connection.
func noneGone(_, _ netip.Addr) bool { return false }

package forwarder

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/internal/limit"
)

const patience = 30 * time.Second

// udpServer answers each datagram with its own name, the sender's port (which identifies the flow) and the datagram.
func udpServer(t *testing.T, name string) (netip.AddrPort, *net.UDPConn) {
	t.Helper()
	conn, err := net.ListenUDP("udp", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })

	go func() {
		buf := make([]byte, maxDatagram)
		for {
			n, from, err := conn.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			_, _ = conn.WriteToUDPAddrPort(fmt.Appendf(nil, "%s %d %s", name, from.Port(), buf[:n]), from)
		}
	}()
	return conn.LocalAddr().(*net.UDPAddr).AddrPort(), conn
}

// udpPort is a forward whose backends a test can change.
type udpPort struct {
	*udpForward
	t       *testing.T
	setting sync.Mutex
	found   []netip.AddrPort
}

func newUDPPort(t *testing.T, network, at string, cacheFor time.Duration, backends ...netip.AddrPort) *udpPort {
	t.Helper()
	conn, err := (&net.ListenConfig{Control: ReportDestinations}).ListenPacket(t.Context(), network, at)
	if err != nil {
		t.Fatal(err)
	}

	p := &udpPort{t: t, found: backends}
	p.udpForward = &udpForward{
		conn:     conn.(*net.UDPConn),
		resolve:  p.lookup,
		cacheTTL: cacheFor,
		dial:     func(_ context.Context, _ netip.Addr, to netip.AddrPort) (net.Conn, error) { return dialUDP(to) },
		flows:    newFlowTable(10, 10, limit.NewConns(10, 10)),
		log:      slog.New(slog.NewTextHandler(t.Output(), nil)),
	}
	p.start()
	t.Cleanup(p.close)
	return p
}

func (p *udpPort) lookup(context.Context) ([]netip.AddrPort, error) {
	p.setting.Lock()
	defer p.setting.Unlock()
	if len(p.found) == 0 {
		return nil, errors.New("no such name")
	}
	return p.found, nil
}

// change sets the backends, and sweeps as if some time had passed.
func (p *udpPort) change(after time.Duration, backends ...netip.AddrPort) {
	p.setting.Lock()
	p.found = backends
	p.setting.Unlock()
	p.sweepFlows(p.t.Context(), time.Now().Add(after))
}

// client returns a connected socket, which accepts replies only from the address that it sends to.
func (p *udpPort) client(to string) *net.UDPConn {
	p.t.Helper()
	c, err := dialUDP(netip.AddrPortFrom(netip.MustParseAddr(to), p.conn.LocalAddr().(*net.UDPAddr).AddrPort().Port()))
	if err != nil {
		p.t.Fatal(err)
	}
	p.t.Cleanup(func() { c.Close() })
	return c
}

func (p *udpPort) openFlows() int {
	p.flows.mu.Lock()
	defer p.flows.mu.Unlock()
	return len(p.flows.byKey)
}

// exchange repeats a datagram until it is answered, and returns the server's name and the flow's port.
func exchange(t *testing.T, conn *net.UDPConn, text string) (server, flow string) {
	t.Helper()
	buf := make([]byte, maxDatagram)
	for end := time.Now().Add(patience); time.Now().Before(end); {
		if _, err := conn.Write([]byte(text)); err != nil {
			t.Fatal(err)
		}
		_ = conn.SetReadDeadline(time.Now().Add(100 * time.Millisecond))
		for n, err := conn.Read(buf); err == nil; n, err = conn.Read(buf) {
			if f := strings.SplitN(string(buf[:n]), " ", 3); f[2] == text {
				return f[0], f[1]
			}
		}
	}

	t.Fatalf("no reply from %v to %d bytes", conn.RemoteAddr(), len(text))
	return "", ""
}

// Each client has one flow, and replies come from the address that it used.
func TestUDPReplies(t *testing.T) {
	server, _ := udpServer(t, "a")
	for _, tt := range []struct{ network, at, to string }{
		{"udp", ":0", "127.0.0.7"}, // the kernel would reply from 127.0.0.1
		{"udp4", "0.0.0.0:0", "127.0.0.7"},
		{"udp", "127.0.0.8:0", "127.0.0.8"},
	} {
		p := newUDPPort(t, tt.network, tt.at, 0, server)
		one, other := p.client(tt.to), p.client(tt.to)

		_, first := exchange(t, one, "hello")
		for _, text := range []string{"", strings.Repeat("x", 65000)} {
			if _, flow := exchange(t, one, text); flow != first {
				t.Errorf("%v: a client moved from port %s to %s", tt, first, flow)
			}
		}

		if _, flow := exchange(t, other, "hello"); flow == first {
			t.Errorf("%v: two clients share a flow", tt)
		}
	}
}

func TestUDPFlowsFollowBackends(t *testing.T) {
	a, _ := udpServer(t, "a")
	b, socketOfB := udpServer(t, "b")
	port := newUDPPort(t, "udp", "127.0.0.1:0", 0, a)
	c := port.client("127.0.0.1")
	expect := func(when, want string) {
		t.Helper()
		if got, _ := exchange(t, c, when); got != want {
			t.Errorf("%s: answered by %s, want %s", when, got, want)
		}
	}

	expect("at first", "a")

	port.change(0, b, a)
	expect("with a better backend", "a")

	port.change(0, b)
	expect("after its backend was withdrawn", "b")

	port.change(0, b, a)
	socketOfB.Close()
	expect("after its backend closed the port", "a")
}

func TestUDPFlowsExpire(t *testing.T) {
	a, _ := udpServer(t, "a")
	p := newUDPPort(t, "udp", "127.0.0.1:0", 0, a)
	p.change(0, a)
	if _, err := p.openFlow(t.Context(), flowKey{client: netip.MustParseAddrPort("127.0.0.1:9")}); err != nil {
		t.Fatal(err)
	}

	p.change(flowIdleTimeout/2, a)
	if p.openFlows() != 1 {
		t.Error("a flow expired early")
	}

	p.change(flowIdleTimeout, a)
	if p.openFlows() != 0 {
		t.Error("an idle flow remains")
	}
}

// An imported service stays reachable while its hostname cannot be resolved.
func TestUDPKeepsResolvedAddresses(t *testing.T) {
	a, _ := udpServer(t, "a")
	b, _ := udpServer(t, "b")
	p := newUDPPort(t, "udp", "127.0.0.1:0", resolveInterval, a)
	exchange(t, p.client("127.0.0.1"), "first")

	p.change(resolveInterval)
	c := p.client("127.0.0.1")
	exchange(t, c, "without DNS")

	p.change(3*resolveInterval, b)
	if got, _ := exchange(t, c, "moved"); got != "b" {
		t.Errorf("answered by %s after the name has moved to b", got)
	}
}

func TestFlowLimits(t *testing.T) {
	server, _ := udpServer(t, "a")
	shared := limit.NewConns(5, 5)
	a, b := newFlowTable(4, 2, shared), newFlowTable(4, 2, shared)
	// The name "x1" means port 1 of client x.
	keyOf := func(name string) flowKey {
		return flowKey{client: netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, name[0]}), uint16(name[1]))}
	}
	add := func(table *flowTable, names, want string) {
		t.Helper()
		for name := range strings.FieldsSeq(names) {
			conn, err := dialUDP(server)
			if err != nil {
				t.Fatal(err)
			}
			t.Cleanup(func() { conn.Close() })
			_ = table.add(&flow{flowKey: keyOf(name), conn: conn})
		}

		var got []string
		for k := range table.byKey {
			got = append(got, string([]byte{k.client.Addr().As4()[3], byte(k.client.Port())}))
		}
		slices.Sort(got)
		if strings.Join(got, " ") != want {
			t.Errorf("after %s: flows %v, want %s", names, got, want)
		}
	}

	// A client at its limit replaces its own flows.
	add(a, "y1 x1 x2 x3 x4 x5", "x4 x5 y1")
	a.markUsed(keyOf("x4"))
	add(a, "x6", "x4 x6 y1")

	// A full port replaces the least recently used flow.
	a.markUsed(keyOf("y1"))
	add(a, "z1 z2", "x6 y1 z1 z2")

	// The limit of all ports applies too.
	add(b, "x1 y1", "x1")
	add(b, "x2", "x2")

	a.removeIf(func(*flow) bool { return true })
	add(b, "y1", "x2 y1")
	if len(a.byClient)+a.byUse.Len() > 0 {
		t.Errorf("an empty table has %d clients and %d flows", len(a.byClient), a.byUse.Len())
	}
}

// A broadcast has no address to reply from, and would reach every host that publishes the port.
func TestBroadcastIsRecognized(t *testing.T) {
	conn, err := (&net.ListenConfig{Control: ReportDestinations}).ListenPacket(t.Context(), "udp", ":0")
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	_ = conn.SetDeadline(time.Now().Add(patience))
	p := &udpPort{t: t, udpForward: &udpForward{conn: conn.(*net.UDPConn)}}

	for addr, want := range map[string]bool{"127.0.0.7": true, "127.255.255.255": false} {
		if _, err := p.client(addr).Write([]byte{0}); err != nil {
			t.Fatal(err)
		}
		control := make([]byte, pktinfoSize)
		_, n, _, _, err := p.conn.ReadMsgUDPAddrPort(make([]byte, 1), control)
		if to, unicast := destinationOf(control[:n]); err != nil || to.String() != addr || unicast != want {
			t.Errorf("sent to %s: %v, unicast %v, %v", addr, to, unicast, err)
		}
	}
}

func dialUDP(to netip.AddrPort) (*net.UDPConn, error) {
	return net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(to))
}

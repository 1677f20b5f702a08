package host

import (
	"context"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"
	"time"
)

// expose attaches a namespace for the host itself, and routes the host's traffic through it.
func (h *testHost) expose(masquerade bool, addrs ...string) *Namespace {
	h.t.Helper()
	var n *Namespace
	var err error
	h.in(func() { n, err = NewNamespace() })
	if err != nil {
		h.t.Fatal(err)
	}
	h.t.Cleanup(n.Close)

	p := InterfaceConfig{NetNS: n.Path(), Key: "host", MTU: 1420, Addrs: parsePrefixes(addrs...)}
	h.c.Containers = append(h.c.Containers, Container{Veth: VethName("host"), Addrs: p.Addrs})
	e := Exposure{Addrs: p.Addrs, Masquerade: masquerade}
	h.in(func() {
		if _, err = h.h.Attach(p); err == nil {
			err = h.h.Expose(n, e, 1420)
		}
	})
	if err != nil {
		h.t.Fatal(err)
	}

	h.c.Exposure = e
	h.apply()
	return n
}

// An exposed host and the containers in its subnets reach each other through the host's mesh address.
func TestExposedHost(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	lan := h.lan()
	h.tunnel()
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	apart := h.container("apart", "10.32.8.1/24")
	for _, s := range []*space{a, apart, h.space, lan} {
		s.echo(9)
	}

	h.misses("10.32.0.1:9")
	a.misses("10.32.0.9:9")

	ns := h.expose(false, "10.32.0.9/12")
	exposure := h.c.Exposure
	h.reaches("10.32.0.1:9")
	a.reaches("10.32.0.9:9")
	if err := h.icmp("0.0.0.0", "10.32.0.1", patience); err != nil {
		t.Errorf("ping from the exposed host failed: %v", err)
	}
	h.reaches("10.32.0.9:9")              // itself, at the address that others use
	b := h.container("b", "10.32.0.2/12") // attached after the host was exposed
	b.echo(9)
	h.reaches("10.32.0.2:9")
	b.reaches("10.32.0.9:9")
	apart.misses("10.32.0.9:9")
	h.misses("10.32.8.1:9")
	lan.misses("10.32.0.1:9")

	var err error
	h.in(func() { err = h.h.Hide() })
	if err != nil {
		t.Fatal(err)
	}
	// A reconciliation that began before Hide still has the exposure, and must not fail on its routes.
	h.h.InvalidateCache()
	h.apply()
	h.c.Exposure = Exposure{}
	h.apply()
	h.misses("10.32.0.1:9")
	a.misses("10.32.0.9:9")

	h.in(func() { err = h.h.Expose(ns, exposure, 1420) })
	if err != nil {
		t.Fatal(err)
	}
	h.c.Exposure = exposure
	h.apply()
	h.reaches("10.32.0.1:9")
}

// The host has an address in each of two subnets, one of which contains the other.
func TestExposedInTwoSubnets(t *testing.T) {
	h := newTestHost(t)
	h.tunnel()
	h.apply()
	a, b := h.container("a", "10.32.0.1/12"), h.container("b", "10.32.8.1/24")
	a.echo(9)
	b.echo(9)
	h.echo(9)

	h.expose(false, "10.32.0.9/12", "10.32.8.9/24")
	h.reaches("10.32.0.1:9")
	h.reaches("10.32.8.1:9")
	a.reaches("10.32.0.9:9")
	b.reaches("10.32.8.9:9")
	b.misses("10.32.0.9:9")
}

// Like a syslog forwarder, the host keeps one UDP socket while it gets an address in the receiver's subnet.
func TestUDPSenderFollowsNewExposure(t *testing.T) {
	h := newTestHost(t)
	h.tunnel()
	h.apply()
	h.container("wide", "10.32.8.2/12").echo(9)
	h.container("narrow", "10.32.8.1/24").echo(9)
	n := h.expose(false, "10.32.0.9/12")

	dial := func(to string) (conn net.Conn) {
		var err error
		h.in(func() { conn, err = net.Dial("udp", to) })
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}
	ask := func(conn net.Conn) error {
		conn.SetDeadline(time.Now().Add(patience))
		conn.Write([]byte("hello"))
		_, err := conn.Read(make([]byte, 10))
		return err
	}
	cutOff, working := dial("10.32.8.1:9"), dial("10.32.8.2:9")
	cutOff.Write([]byte("lost"))
	if err := ask(working); err != nil {
		t.Fatal(err)
	}

	p := InterfaceConfig{NetNS: n.Path(), Key: "host", MTU: 1420, Addrs: parsePrefixes("10.32.0.9/12", "10.32.8.9/24")}
	h.c.Containers[len(h.c.Containers)-1].Addrs, h.c.Exposure.Addrs = p.Addrs, p.Addrs
	var err error
	h.in(func() {
		if _, err = h.h.Attach(p); err == nil {
			err = h.h.Expose(n, h.c.Exposure, 1420)
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	h.apply()

	if err := ask(cutOff); err != nil {
		t.Errorf("the socket from before the exposure is still cut off: %v", err)
	}
	kept := false
	err = n.sandbox.Run(func() error {
		return deleteFlows(0, func(f flow) bool {
			kept = kept || f.translated.server.String() == "10.32.8.2:9"
			return false
		})
	})
	if err != nil || !kept {
		t.Errorf("the flow that already worked has lost its conntrack entry (error: %v)", err)
	}
}

// The link is removed immediately, not with its namespace, which the kernel cleans up later.
func TestStopRemovesExposureLink(t *testing.T) {
	for name, end := range map[string]func(*Host) error{"stop": (*Host).Stop, "reset": (*Host).Remove} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.apply()
			h.expose(false, "10.32.0.9/12")
			h.run("ip", "link", "show", hostLink)
			var err error
			h.in(func() { err = end(h.h) })
			if out, gone := h.try("ip", "link", "show", hostLink); err != nil || gone == nil {
				t.Errorf("%v; it is still there: %s", err, out)
			}
		})
	}
}

// Containers can reach a port that the host forwards, as Docker does for its published ports.
func TestExposedHostForwardsPorts(t *testing.T) {
	h := newTestHost(t)
	lan := h.lan()
	lan.echo(9)
	h.tunnel()
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	h.expose(false, "10.32.0.9/12")
	a.misses("10.32.0.9:90")

	h.sh("iptables -P FORWARD DROP; iptables -A FORWARD -d 192.0.2.2 -p udp --dport 9 -j ACCEPT; iptables -A FORWARD -s 192.0.2.2 -j ACCEPT")
	h.sh("iptables -t nat -A PREROUTING -m addrtype --dst-type LOCAL -p udp --dport 90 -j DNAT --to 192.0.2.2:9")
	h.apply()
	a.reaches("10.32.0.9:90")
	lan.misses("10.32.0.1:9")
}

// Machines on the LAN can reach the mesh through a host that is exposed with masquerading, but
// not through any other host.
func TestMasquerade(t *testing.T) {
	t.Parallel()
	for _, masquerade := range []bool{false, true} {
		h := newTestHost(t)
		lan := h.lan()
		h.tunnel()
		h.apply()
		a := h.container("a", "10.32.0.1/12")
		a.echo(9)
		h.echo(9)
		h.expose(masquerade, "10.32.0.9/12")
		// This is Docker's policy for forwarded packets.
		h.sh("iptables -P FORWARD DROP")
		h.apply()

		if masquerade {
			lan.reaches("10.32.0.1:9")
			lan.reaches("10.32.0.9:9") // the host itself
		} else {
			lan.misses("10.32.0.1:9")
		}
		a.misses("192.0.2.2:9")
	}
}

// The process dials and accepts connections in its own namespace, which looks like a container to others.
func TestNamespaceConnections(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sink(80)
	n := h.expose(false, "10.32.0.9/12")

	c, err := n.Dial(t.Context(), netip.MustParseAddrPort("10.32.0.1:80"))
	if err != nil {
		t.Fatal(err)
	}
	if from := c.LocalAddr().(*net.TCPAddr).IP.String(); from != "10.32.0.9" {
		t.Errorf("the connection's source is %s, want 10.32.0.9", from)
	}
	c.Close()

	l, err := n.Listen(context.Background(), "81")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
}

// Pending dials to unresponsive containers must not use a thread each, because the runtime aborts the
// process at 10,000 threads.
func TestNamespaceDialsWithoutThreads(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("iptables -A INPUT -p tcp -j DROP")
	n := h.expose(false, "10.32.0.9/12")

	ctx, cancel := context.WithCancel(t.Context())
	const many = 400
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	for range many {
		all.Go(func() {
			if c, err := n.Dial(ctx, netip.MustParseAddrPort("10.32.0.1:80")); err == nil {
				t.Error("a container that drops everything answers")
				c.Close()
			}
		})
	}

	threads, waiting := 0, 0
	for end := time.Now().Add(patience); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if err := n.sandbox.Run(func() error {
			b, err := os.ReadFile("/proc/thread-self/net/tcp")
			waiting = strings.Count(string(b), " 02 ") // SYN_SENT
			return err
		}); err != nil {
			t.Fatal(err)
		}
		all, err := os.ReadDir("/proc/self/task")
		if err != nil {
			t.Fatal(err)
		}
		threads = len(all)
		if waiting == many && threads < many/2 {
			return
		}
	}
	t.Errorf("%d threads while %d of %d connections wait", threads, waiting, many)
}

// The host's ICMP errors for traffic between containers reach them, and so do those for its own closed ports.
func TestExposedHostSendsICMPErrors(t *testing.T) {
	h1, h2 := newTestHost(t), newTestHost(t)
	h1.c.OwnedPrefixes, h2.c.OwnedPrefixes = parsePrefixes("10.32.0.0/24", "10.32.8.0/25"), parsePrefixes("10.32.1.0/24")
	h2.c.Control = testControl.Next()
	join(t, h1.tunnel(), h2.tunnel())
	h1.apply()
	h2.apply()
	local, nested := h1.container("a", "10.32.0.1/12"), h1.container("b", "10.32.8.1/24")
	remote := h2.container("c", "10.32.1.1/12")
	h1.expose(false, "10.32.0.9/12")

	local.wantHostUnreachable("10.32.0.77:80")
	nested.wantHostUnreachable("10.32.8.77:80")
	remote.wantHostUnreachable("10.32.0.77:80")
	if !local.isRefused("udp", "10.32.0.9:9", patience) {
		t.Error("a closed port of the host does not refuse")
	}
	if out, _ := local.try("ping", "-c", "1", "-t", "1", "-W", "5", "10.32.1.1"); !strings.Contains(out, "From "+BridgeAddr.String()) {
		t.Errorf("no time exceeded error:\n%s", out)
	}

	// The link is also deleted when the router exits.
	h1.in(func() {
		if err := h1.h.Hide(); err != nil {
			t.Error(err)
		}
	})
	local.wantHostUnreachable("10.32.0.78:80")
	nested.wantHostUnreachable("10.32.8.78:80")
	remote.wantHostUnreachable("10.32.0.78:80")
}

// A new namespace inherits the machine's arp_ignore, and then ignores ARP requests from a masqueraded address.
func TestMasqueradingOnHardenedHost(t *testing.T) {
	h := newTestHost(t)
	lan := h.lan()
	h.apply()
	h.container("a", "10.32.0.1/12").echo(9)
	n := h.expose(true, "10.32.0.9/12")
	err := n.sandbox.Run(func() error { return os.WriteFile("/proc/sys/net/ipv4/conf/all/arp_ignore", []byte("2"), 0) })
	if err != nil {
		t.Fatal(err)
	}
	h.sh("iptables -t nat -A POSTROUTING -s 192.0.2.2 -j MASQUERADE") // as Docker does for its bridges
	lan.reaches("10.32.0.1:9")
}

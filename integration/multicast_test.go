package integration

import (
	"errors"
	"fmt"
	"net"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/netlab"
)

// listener is a UDP socket in a workload.
type listener struct {
	name string
	*net.UDPConn
}

// listens opens a UDP socket in the workload, and joins the multicast group unless it is empty.
func (w *workload) listens(t *testing.T, group string, port int) listener {
	t.Helper()
	socket := listener{name: w.Name()}
	err := w.Do(func() (err error) {
		if group == "" {
			socket.UDPConn, err = net.ListenUDP("udp4", &net.UDPAddr{Port: port})
			return err
		}
		link, err := net.InterfaceByName("ethwe")
		if err == nil {
			socket.UDPConn, err = net.ListenMulticastUDP("udp4", link, &net.UDPAddr{IP: net.ParseIP(group), Port: port})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { socket.Close() })
	return socket
}

// hears waits for a datagram with the given text, and reports whether it arrived.
func (l listener) hears(text string, within time.Duration) bool {
	b := make([]byte, 1<<16)
	for l.SetReadDeadline(time.Now().Add(within)); ; {
		n, err := l.Read(b)
		if err != nil || string(b[:n]) == text {
			return err == nil
		}
	}
}

// says sends a datagram.
func (w *workload) says(t *testing.T, to, text string) {
	t.Helper()
	var c net.Conn
	err := w.Do(func() (err error) { c, err = net.Dial("udp4", to); return err })
	if err == nil {
		_, err = c.Write([]byte(text))
		c.Close()
	}
	if err != nil {
		t.Fatalf("%s sends to %s: %v", w.Name(), to, err)
	}
}

// tells resends a datagram until every listener has received it.
func (w *workload) tells(t *testing.T, to, text string, all ...listener) {
	t.Helper()
	for _, l := range all {
		eventually(t, 10*time.Second, fmt.Sprintf("%s receives from %s on %s", l.name, w.Name(), to), func() error {
			w.says(t, to, text)
			if !l.hears(text, 200*time.Millisecond) {
				return errors.New("nothing received")
			}
			return nil
		})
	}
}

// overheard starts tcpdump on an interface. Its log contains the captured packets, with their payloads.
func overheard(t *testing.T, in machine, link, filter string) *netlab.Proc {
	t.Helper()
	p, err := in.Start("tcpdump-"+link, "tcpdump", "-l", "-n", "-A", "-i", link, filter)
	if err != nil {
		t.Fatal(err)
	}
	eventually(t, 10*time.Second, "tcpdump listens", func() error {
		if !strings.Contains(p.Log(), "listening on") {
			return errors.New(p.Log())
		}
		return nil
	})
	return p
}

// TestMulticast checks that multicast and broadcast reach the subscribers in the sender's subnet on other hosts. They
// must not reach other subnets, or hosts without group members.
//
//weft:stage kernel-features
func TestMulticast(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig", "tcpdump", systemdResolved+"/lib/systemd/systemd-resolved")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "ada", "bob", "eve")
	ada, bob, eve := hs[0], hs[1], hs[2]
	launchMesh(t, hs)
	a, b, e := attachWorkload(t, ada, "a"), attachWorkload(t, bob, "b"), attachWorkload(t, eve, "e")
	apart := attachWorkload(t, bob, "apart")
	do(t, bob, "detach", apart.container)
	do(t, bob, "attach", "net:10.41.9.0/24", apart.container)
	waitPeers(t, hs...)

	toEve := overheard(t, eve, "weftwg", "udp port 6799 or ip6[6] = 44") // 44 is an IPv6 fragment
	atE := overheard(t, e, "ethwe", "arp or ip")

	const group = "239.1.2.3:7000"
	near, far := a.listens(t, "239.1.2.3", 7000), b.listens(t, "239.1.2.3", 7000)
	other := apart.listens(t, "239.1.2.3", 7000)
	a.tells(t, group, "first", far)
	for _, size := range []int{1392, 1400, 8000} { // a full packet, and fragments
		a.tells(t, group, strings.Repeat("x", size), far)
	}
	b.tells(t, group, "back", near)

	t.Run("the manual's workaround for UDP_SEGMENT", func(t *testing.T) {
		const size = 500
		on(t, a, "ip link set ethwe gso_max_segs 1")
		segment := func(_, _ string, c syscall.RawConn) error {
			return c.Control(func(fd uintptr) { unix.SetsockoptInt(int(fd), unix.IPPROTO_UDP, unix.UDP_SEGMENT, size) })
		}

		var c net.Conn
		if err := a.Do(func() (err error) { c, err = (&net.Dialer{Control: segment}).Dial("udp4", group); return err }); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		if _, err := c.Write([]byte(strings.Repeat("s", 3*size))); err != nil {
			t.Fatal(err)
		}
		if !far.hears(strings.Repeat("s", size), 10*time.Second) {
			t.Errorf("the member on the other host receives no datagram of %d bytes", size)
		}
	})

	a.tells(t, "224.0.0.1:7000", "everybody", far)

	// The default subnet contains this subnet, but does not receive its multicast.
	apart.says(t, group, "narrow")
	if near.hears("narrow", 500*time.Millisecond) {
		t.Error("a container in the default subnet receives multicast from a more specific subnet on another host")
	}

	groups := do(t, ada, "report", "-f", `{{range .Multicast}}{{.Subnet}} {{.Group}} {{len .Hosts}};{{end}}`)
	if groups != "10.32.0.0/12 239.1.2.3 2;10.41.9.0/24 239.1.2.3 1;10.32.0.0/12 255.255.255.255 3;10.41.9.0/24 255.255.255.255 1;" {
		t.Errorf("weft report has these groups: %s", groups)
	}

	// An ARP request for an unallocated address is broadcast on the local subnet, but does not leave this host.
	_, _, _ = a.Run("busybox", "arping", "-c", "1", "-w", "1", "-I", "ethwe", "10.47.0.99")
	all := []listener{b.listens(t, "", 7001), e.listens(t, "", 7001)}
	otherAll := apart.listens(t, "", 7001)
	a.tells(t, "10.47.255.255:7001", "to the subnet", all...)
	// Once tcpdump shows this broadcast, it has also written all earlier packets.
	eventually(t, 10*time.Second, "tcpdump sees broadcast", func() error {
		if !strings.Contains(toEve.Log(), "to the subnet") || !strings.Contains(atE.Log(), "10.47.255.255") {
			return errors.New(toEve.Log() + atE.Log())
		}
		return nil
	})

	// Lengths do not identify datagrams, because the tunnel merges consecutive ones (UDP GRO).
	for _, text := range []string{"first", "xxxxxxxx", "back", "narrow"} {
		if out := toEve.Log(); strings.Contains(out, text) {
			t.Errorf("a host without group members receives %q:\n%s", text, out)
		}
	}
	if out := atE.Log(); strings.Contains(out, "10.47.0.99") || strings.Contains(out, "239.1.2.3") {
		t.Errorf("a container on another host sees:\n%s", out)
	}
	if other.hears("first", 50*time.Millisecond) || otherAll.hears("to the subnet", 50*time.Millisecond) {
		t.Error("another subnet receives the datagrams")
	}

	t.Run("mDNS", func(t *testing.T) {
		for _, w := range []*workload{a, b} {
			// systemd-resolved reads the mDNS setting of each link from systemd-networkd's state.
			const networkd = `dir=/run/systemd/netif/links; mkdir -p $dir
printf 'ADMIN_STATE=configured\nOPER_STATE=routable\nMDNS=yes\n' >$dir/$(cat /sys/class/net/ethwe/ifindex)`
			if out, stderr, err := w.Run("sh", "-c", networkd); err != nil {
				t.Fatalf("enable mDNS: %v\n%s%s", err, out, stderr)
			}
			startResolved(t, w, "MulticastDNS=yes\nLLMNR=no\n")
		}
		eventually(t, 20*time.Second, "a finds b by mDNS", func() error {
			out, stderr, err := a.Run("dig", "+short", "+time=2", "+tries=1", "@127.0.0.53", "b.local")
			if err != nil || strings.TrimSpace(out) != b.addr {
				return fmt.Errorf("%v: %s%s", err, out, stderr)
			}
			return nil
		})
	})

	// Without a router, multicast keeps working within the host. The next router forwards it to other hosts again,
	// and queries the existing group memberships.
	second := attachWorkload(t, bob, "second")
	killRouter(t, bob)
	second.tells(t, group, "without a router", far)
	do(t, bob, "launch")
	a.tells(t, group, "to the next router", far)
	b.tells(t, group, "from the next router", near)
	for _, h := range []*netlab.Host{ada, bob} {
		r, err := reportOf(h)
		if err != nil {
			t.Errorf("the report of %s: %v", h.Name(), err)
		}
		for _, counter := range []string{"multicast_sent", "multicast_received"} {
			if r.count(counter) == 0 {
				t.Errorf("%s of %s = 0, want more", counter, h.Name())
			}
		}
		if refused := r.count("multicast_refused"); refused > 0 {
			t.Errorf("multicast_refused of %s = %v, want 0", h.Name(), refused)
		}
	}
}

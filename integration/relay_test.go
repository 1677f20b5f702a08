package integration

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A relay forwards packets from members, but not from a host that spoofs a member's address. Even root on the relay
// cannot read the relayed traffic.
//
//weft:stage kernel-nat
func TestRelayCannotReadTraffic(t *testing.T) {
	netlab.Require(t, "root", "tcpdump")
	lab := newLab(t)
	hub := newHosts(t, lab, netlab.HostOptions{Addr6: netip.MustParsePrefix("fd00:99::1/64")}, "hub")[0]
	stranger := newHosts(t, lab, netlab.HostOptions{Addr6: netip.MustParsePrefix("fd00:99::2/64")}, "stranger")[0]
	hs := newHosts(t, lab, netlab.HostOptions{}, "ada", "bob")
	ada, bob := hs[0], hs[1]
	launchMesh(t, []*netlab.Host{hub, ada, bob})
	waitPeers(t, hub, ada, bob)

	// Send the request with which ada would have the relay forward a ping to bob: see message in router/tunnel/relay.
	control := func(h *netlab.Host) string {
		return strings.Fields(sh(t, h, "ip -6 -o addr show dev weftwg scope global | sed 's/.*inet6 //; s,/.*,,'"))[0]
	}
	peerID := net.ParseIP(control(bob))[6:]
	// Neighbor discovery would fail, because replies to ada's address go to ada.
	mac := strings.TrimSpace(sh(t, hub, "cat /sys/class/net/eth0/address"))
	sh(t, stranger, "ip addr add "+control(ada)+"/128 dev eth0 nodad; ip neigh replace fd00:99::1 lladdr "+mac+" dev eth0; ip route add "+control(hub)+" via fd00:99::1")

	for _, sender := range []struct {
		*netlab.Host
		pings int
	}{{stranger, 100}, {ada, 1}} {
		var c net.Conn
		if err := sender.Do(func() (err error) {
			c, err = net.DialUDP("udp6", &net.UDPAddr{IP: net.ParseIP(control(ada))}, &net.UDPAddr{IP: net.ParseIP(control(hub)), Port: 6798})
			return err
		}); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		for range sender.pings {
			if _, err := c.Write(append([]byte{1, 0x82}, peerID...)); err != nil {
				t.Fatal(err)
			}
		}
	}
	eventually(t, 10*time.Second, "the relay forwards ada's request", func() error {
		r, err := reportOf(hub)
		if err == nil && r.count("relay_forwarded") == 0 {
			n := r.Router.Counters
			err = fmt.Errorf("%+v", n)
		}
		if r.count("relay_forwarded") >= 100 {
			t.Fatal("the relay forwards spoofed requests")
		}
		return err
	})

	if err := lab.Cut(ada, bob); err != nil {
		t.Fatal(err)
	}
	a, b, c := attachWorkload(t, ada, "a"), attachWorkload(t, bob, "b"), attachWorkload(t, hub, "c")
	crosses(t, a, b, 30*time.Second)
	isReached(t, ada, "bob", "relay")

	if _, err := hub.Start("tcpdump", "tcpdump", "-i", "any", "-U", "--immediate-mode", "-w", "/run/all.pcap"); err != nil {
		t.Fatal(err)
	}
	// Traffic for a container on the relay's own host is readable there, which shows that the capture is complete.
	eventually(t, 30*time.Second, "the capture contains the traffic for the relay's host", func() error {
		tells(t, a, b, "not for the relay")
		tells(t, a, c, "for its own host")
		got, err := hub.ReadFile("/run/all.pcap")
		if err == nil && !bytes.Contains(got, []byte("for its own host")) {
			err = errors.New("it is not there")
		}
		return err
	})
	if got, err := hub.ReadFile("/run/all.pcap"); err != nil || bytes.Contains(got, []byte("not for the relay")) {
		t.Errorf("the relay can read the traffic that it forwards: %v", err)
	}
}

// tells sends text to a workload over UDP until it arrives.
func tells(t *testing.T, from, to *workload, text string) {
	t.Helper()
	var in, out net.Conn
	if err := to.Do(func() (err error) {
		in, err = net.ListenUDP("udp4", &net.UDPAddr{IP: net.ParseIP(to.addr)})
		return err
	}); err != nil {
		t.Fatal(err)
	}
	defer in.Close()
	if err := from.Do(func() (err error) { out, err = net.Dial("udp4", in.LocalAddr().String()); return err }); err != nil {
		t.Fatal(err)
	}
	defer out.Close()

	eventually(t, 10*time.Second, to.Name()+" receives from "+from.Name(), func() error {
		if _, err := out.Write([]byte(text)); err != nil {
			return err
		}
		_ = in.SetReadDeadline(time.Now().Add(time.Second))
		got := make([]byte, 100)
		n, err := in.Read(got)
		if err == nil && string(got[:n]) != text {
			err = fmt.Errorf("got %q", got[:n])
		}
		return err
	})
}

// Two hosts under continuous traffic switch from a relay to a direct path and stay on it. Packets that are still in
// flight through the relay do not switch them back.
//
//weft:stage kernel-nat
func TestLeaveRelayUnderTraffic(t *testing.T) {
	netlab.Require(t, "root")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "hub", "ada", "bob")
	hub, ada, bob := hs[0], hs[1], hs[2]
	launchMesh(t, hs)
	far := netlab.Impairment{Delay: 20 * time.Millisecond}
	for _, pair := range [][2]*netlab.Host{{hub, ada}, {hub, bob}} {
		if err := lab.Impair(pair[0], pair[1], far); err != nil {
			t.Fatal(err)
		}
	}
	if err := lab.Cut(ada, bob); err != nil {
		t.Fatal(err)
	}
	a, b := attachWorkload(t, ada, "a"), attachWorkload(t, bob, "b")
	crosses(t, a, b, 20*time.Second)
	isReached(t, ada, "bob", "relay")

	for _, pair := range [][2]*workload{{a, b}, {b, a}} {
		var c net.Conn
		if err := pair[0].Do(func() (err error) { c, err = net.Dial("udp4", pair[1].addr+":9"); return err }); err != nil {
			t.Fatal(err)
		}
		defer c.Close()
		go func() {
			for tick := time.Tick(2 * time.Millisecond); ; <-tick {
				if _, err := c.Write([]byte("text")); errors.Is(err, net.ErrClosed) {
					return
				}
			}
		}()
	}

	relayed := func() uint64 {
		r, err := reportOf(hub)
		if err != nil {
			t.Fatal(err)
		}
		return r.count("relay_forwarded")
	}
	was := relayed()
	eventually(t, 10*time.Second, "the relay carries the traffic", func() error {
		if n := relayed() - was; n < 1000 {
			return fmt.Errorf("%d datagrams", n)
		}
		return nil
	})

	if err := lab.Heal(ada, bob); err != nil {
		t.Fatal(err)
	}
	if err := lab.Impair(ada, bob, far); err != nil {
		t.Fatal(err)
	}
	begin, was := time.Now(), relayed()
	took := eventually(t, 40*time.Second, "the relay is idle", func() error {
		// The rate is measured over one second.
		time.Sleep(time.Second)
		now := relayed()
		defer func() { was = now }()
		t.Logf("%v: %d datagrams", time.Since(begin).Round(time.Millisecond), now-was)
		if now-was > 20 {
			return fmt.Errorf("%d datagrams in a second", now-was)
		}
		return nil
	})
	t.Logf("they have left the relay after %v", took.Round(time.Millisecond))
}

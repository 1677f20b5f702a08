package integration

import (
	"errors"
	"fmt"
	"io"
	"net"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"weft/internal/netlab"
)

// lanAddrs are the addresses of the hosts of twoLinks on their interface lan.
var lanAddrs = [2]string{"10.97.0.1", "10.97.0.2"}

// twoLinks returns two hosts that are connected by eth0, which is slow and has the given MTU, and by a fast interface
// named lan. Their default routes use lan if lanFirst is true, so that they advertise it first.
func twoLinks(t *testing.T, mtu int, lanFirst bool) []*netlab.Host {
	t.Helper()
	netlab.Require(t, "root", "busybox", "dig", "nft")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "ada", "bob")

	// The PID of this process names the namespace.
	inside, err := hs[1].Start("netns", "sleep", "3600")
	if err != nil {
		t.Fatal(err)
	}
	sh(t, hs[0], fmt.Sprint("ip link add lan type veth peer name lan netns ", inside.Pid()))
	for i, h := range hs {
		gateway := hs[1-i].Addr().String()
		if lanFirst {
			gateway = lanAddrs[1-i]
		}
		sh(t, h, fmt.Sprintf("ip link set eth0 mtu %d; ip link set lan up; ip addr add %s/24 dev lan; ip route replace default via %s",
			mtu, lanAddrs[i], gateway))
	}

	// Under load, this link always has packets in flight, which arrive long after a handshake over lan.
	if err := lab.Impair(hs[0], hs[1], netlab.Impairment{Delay: 20 * time.Millisecond, Rate: 5e6, Queue: 30 * time.Millisecond}); err != nil {
		t.Fatal(err)
	}
	return hs
}

// dropOnLAN makes the hosts drop the packets on lan that match an nftables expression, and no others.
func dropOnLAN(t *testing.T, hs []*netlab.Host, match string) {
	t.Helper()
	for _, h := range hs {
		sh(t, h, "nft 'table inet cut { chain c { type filter hook prerouting priority -400; }; }; flush table inet cut; "+
			"add rule inet cut c iifname lan "+match+" drop'")
	}
}

// noPacket matches none of the packets of these tests.
const noPacket = "meta l4proto sctp"

// tunnelUses waits until both hosts have the tunnel on an interface.
func tunnelUses(t *testing.T, hs []*netlab.Host, iface string) {
	t.Helper()
	took := eventually(t, time.Minute, "the tunnel uses "+iface, func() error {
		for i, h := range hs {
			want := hs[1-i].Addr().String()
			if iface == "lan" {
				want = lanAddrs[1-i]
			}
			out, _, err := h.Run(weft, "status", "connections")
			if err != nil || !regexp.MustCompile(regexp.QuoteMeta(want)+`:6783 +established`).MatchString(out) {
				return fmt.Errorf("%s: %v\n%s", h.Name(), err, out)
			}
		}
		return nil
	})
	t.Logf("the tunnel uses %s after %v", iface, took.Round(time.Millisecond))
}

// bulk is a TCP connection that carries as much as it can in both directions.
type bulk struct {
	received [2]atomic.Int64
	stall    atomic.Int64 // the longest time between two reads, for the log
	stop     func()
}

func (b *bulk) read(c net.Conn, received *atomic.Int64) {
	buf := make([]byte, 64<<10)
	for {
		began := time.Now()
		n, err := c.Read(buf)
		if err != nil {
			return
		}
		received.Add(int64(n))
		b.stall.Store(max(b.stall.Load(), int64(time.Since(began))))
	}
}

func startBulk(t *testing.T, from, to *workload) *bulk {
	t.Helper()
	var l net.Listener
	if err := to.Do(func() (err error) { l, err = net.Listen("tcp", to.addr+":0"); return err }); err != nil {
		t.Fatal(err)
	}
	defer l.Close()

	var client net.Conn
	if err := from.Do(func() (err error) { client, err = net.DialTimeout("tcp", l.Addr().String(), time.Minute); return err }); err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}

	traffic := new(bulk)
	var wg sync.WaitGroup
	for i, c := range []net.Conn{client, server} {
		wg.Go(func() { io.Copy(c, zeros{}) })
		wg.Go(func() { traffic.read(c, &traffic.received[i]) })
	}
	traffic.stop = sync.OnceFunc(func() {
		client.Close()
		server.Close()
		wg.Wait()
		t.Logf("the longest stall was %v", time.Duration(traffic.stall.Load()).Round(time.Millisecond))
	})
	t.Cleanup(traffic.stop)

	traffic.carries(t, 200<<10)
	return traffic
}

// carries waits until n more bytes have arrived in each direction.
func (b *bulk) carries(t *testing.T, n int64) {
	t.Helper()
	want := [2]int64{b.received[0].Load() + n, b.received[1].Load() + n}
	eventually(t, time.Minute, "the connection carries data in both directions", func() error {
		for i := range want {
			if missing := want[i] - b.received[i].Load(); missing > 0 {
				return fmt.Errorf("%d bytes are missing in direction %d", missing, i)
			}
		}
		return nil
	})
}

// endsOnLAN checks that the connection has survived, and that none of it remains on eth0. Then it closes it.
func (b *bulk) endsOnLAN(t *testing.T, hs []*netlab.Host) {
	t.Helper()
	onEth0 := func() (sum int) {
		for _, h := range hs {
			n, err := strconv.Atoi(strings.TrimSpace(sh(t, h, "cat /sys/class/net/eth0/statistics/tx_bytes")))
			if err != nil {
				t.Fatal(err)
			}
			sum += n
		}
		return sum
	}

	before := onEth0()
	b.carries(t, 8<<20)
	if n := onEth0() - before; n > 20<<10 {
		t.Errorf("eth0 has sent %d bytes after the move", n)
	}
	b.stop()
}

// hasLink waits until a workload's interface has an MTU, and so many global IPv6 addresses.
func (w *workload) hasLink(t *testing.T, mtu, ipv6 int) {
	t.Helper()
	eventually(t, time.Minute, fmt.Sprintf("%s has MTU %d and %d IPv6 addresses", w.Name(), mtu, ipv6), func() error {
		out, _, err := w.Run("ip", "addr", "show", "ethwe")
		global := strings.Count(out, "inet6 fd")
		if err == nil && (!strings.Contains(out, fmt.Sprintf(" mtu %d ", mtu)) || global != ipv6) {
			err = errors.New(out)
		}
		return err
	})
}

// A failure moves the tunnel to a link like that of another VPN. It returns when the LAN has been repaired.
//
//weft:stage kernel-hosts
func TestNarrowPathIsLeft(t *testing.T) {
	t.Parallel()
	for _, tc := range []struct {
		name         string
		stillDropped string // after the repair
	}{
		{"bulk traffic", noPacket},
		{"no TCP", "meta l4proto tcp"}, // as between two NATs
	} {
		t.Run(tc.name, func(t *testing.T) {
			hs := twoLinks(t, 1280, true)
			allowIPv6Forwarding(t, hs...)
			do(t, hs[0], "launch", "--ipv6", "--no-port-mapping")
			join(t, hs[1], do(t, hs[0], "token"), "--ipv6", "--no-port-mapping", lanAddrs[0])
			tunnelUses(t, hs, "lan")
			a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
			a.hasLink(t, 1420, 1)
			a.eventuallyPings(t, b.addr, 3)

			dropOnLAN(t, hs, "")
			crosses(t, a, b, time.Minute)
			tunnelUses(t, hs, "eth0")
			for _, h := range hs {
				// Doctor triggers a reconciliation, which would otherwise take up to 30 s.
				h.Run(weft, "doctor")
			}
			a.hasLink(t, 1200, 0)
			traffic := startBulk(t, a, b)

			// At first, the candidate passes the verification, but carries no tunnel.
			if tc.stillDropped == noPacket {
				dropOnLAN(t, hs, "meta l4proto udp")
				eventually(t, time.Minute, "an attempt fails", func() error {
					if out := do(t, hs[0], "logs"); !strings.Contains(out, "cannot move a tunnel") {
						return errors.New(out)
					}
					return nil
				})
				traffic.carries(t, 200<<10)
				tunnelUses(t, hs, "eth0")
			}

			dropOnLAN(t, hs, tc.stillDropped)
			tunnelUses(t, hs, "lan")
			traffic.endsOnLAN(t, hs)
			prefix := ipv6Range(t, hs[0])
			for _, w := range []*workload{a, b} {
				w.hasLink(t, 1420, 1)
			}
			showsMTU(t, hs[0], "1420")
			a.overIPv6(prefix).sends(t, b.overIPv6(prefix), 1<<20)
		})
	}
}

// A tunnel leaves the address that weft set --advertise-address has withdrawn.
//
//weft:stage kernel-hosts
func TestWithdrawnAddressIsLeft(t *testing.T) {
	t.Parallel()
	set := func(t *testing.T, hs []*netlab.Host, i int) { do(t, hs[i], "set", "--advertise-address", lanAddrs[i]) }
	for _, tc := range []struct {
		name     string
		mtu      int
		withdraw func(*testing.T, []*netlab.Host)
	}{
		{"on both hosts", 1500, func(t *testing.T, hs []*netlab.Host) {
			set(t, hs, 0)
			set(t, hs, 1)
		}},
		{"on one host", 1500, func(t *testing.T, hs []*netlab.Host) { set(t, hs, 1) }},
		{"as doctor advises", 1280, func(t *testing.T, hs []*netlab.Host) {
			command := hintFor(t, hs[0], weft+" doctor", "through the interface eth0", "weft set")
			runHint(t, hs[1], strings.Replace(command, "ADDRESS,…", lanAddrs[1], 1))
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			hs := twoLinks(t, tc.mtu, false)
			// The hosts join over both links, so the tunnel could otherwise begin on either.
			dropOnLAN(t, hs, "")
			launchMesh(t, hs, "--no-port-mapping")
			tunnelUses(t, hs, "eth0")
			dropOnLAN(t, hs, noPacket)

			a, b := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
			crosses(t, a, b, 30*time.Second)
			traffic := startBulk(t, a, b)

			tc.withdraw(t, hs)
			tunnelUses(t, hs, "lan")
			traffic.endsOnLAN(t, hs)
			for _, w := range []*workload{a, b} {
				w.hasLink(t, 1420, 0)
			}
		})
	}
}

package integration

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"regexp"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/netlab"
	"weft/internal/wait"
)

// TestFirewallUpgradeUnderTraffic replaces the rules of the latest release with today's, and back, while datagrams flow
// through each base chain. No allowed one may be lost, and no denied one may arrive.
//
//weft:stage kernel-access
func TestFirewallUpgradeUnderTraffic(t *testing.T) {
	netlab.Require(t, "root", "ip", "nft", "ping")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2", "lan")
	h, lan := hs[0], hs[2]
	install(t, released(t, latestRelease), h)
	launchMesh(t, hs[:2])
	app, near, far := attachWorkload(t, h, "a"), attachWorkload(t, h, "near"), attachWorkload(t, hs[1], "far")
	isolated, err := h.Workload("isolated")
	if err != nil {
		t.Fatal(err)
	}
	isolatedAddr := do(t, h, "attach", "net:10.41.9.0/24", "netns:"+isolated.NetNSPath())
	app.eventuallyPings(t, far.addr, 3)

	const gateway, any4 = "169.254.53.1", "0.0.0.0"
	sh(t, lan, "ip route add "+gateway+" via "+h.Addr().String())
	sh(t, h, "echo 0 | tee /proc/sys/net/ipv4/conf/all/rp_filter /proc/sys/net/ipv4/conf/eth0/rp_filter")

	passing := []*datagramFlow{
		newDatagramFlow(t, "to a remote workload", app, any4, far, far.addr),
		newDatagramFlow(t, "from a remote workload", far, any4, app, app.addr),
		newDatagramFlow(t, "between local workloads", app, any4, near, near.addr),
		newDatagramFlow(t, "from the LAN", lan, any4, h, h.Addr().String()),
		newDatagramFlow(t, "to the LAN", h, any4, lan, lan.Addr().String()),
		newDatagramFlow(t, "over loopback", h, any4, h, gateway),
	}
	blocked := []*datagramFlow{
		newDatagramFlow(t, "to another subnet", app, any4, isolated, isolatedAddr),
		newDatagramFlow(t, "with a neighbour's address", app, near.addr, far, far.addr),
		newDatagramFlow(t, "from a workload to its host", app, any4, h, gateway),
		newDatagramFlow(t, "from the host to a workload", h, any4, app, app.addr),
		newDatagramFlow(t, "from the LAN to the gateway address", lan, any4, h, gateway),
		newDatagramFlow(t, "from the LAN with a mesh address", lan, far.addr, h, h.Addr().String()),
	}
	nat := newSourceNAT(t, h, hs[1])
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	lost := make(chan error, 1)
	go func() { lost <- keepFlowing(ctx, passing, blocked) }()

	rules := func() string {
		listing := sh(t, h, `nft --stateless --terse list table inet weft | sort
			nft --stateless list chain bridge weft prerouting`)
		return withoutOwnerNames(listing)
	}
	before := rules()
	nat.survives("the upgrade", func() {
		uninstallRelease(t, h)
		killRouter(t, h)
		// Both releases may have the same rules, so this one shows whether they are replaced.
		eventually(t, 20*time.Second, "a rule is added", func() error {
			_, _, err := h.Run("nft", "add rule inet weft forward counter comment outdated")
			return err
		})
		do(t, h, "launch", "--resume")
	})
	if strings.Contains(rules(), "outdated") {
		t.Error("the upgrade did not replace the rules")
	}

	nat.survives("the downgrade", func() { rollBack(t, h) })
	if after := rules(); after != before {
		t.Errorf("after the downgrade, the rules are\n%s\nand before the upgrade they were\n%s", after, before)
	}

	stop()
	if err := <-lost; err != nil {
		t.Error(err)
	}
	for _, f := range blocked {
		if f.receive(50*time.Millisecond) == nil {
			t.Errorf("a datagram %s has arrived", f.name)
		}
	}

	// Only the firewall has stopped them.
	killRouter(t, h)
	// The kernel releases the tables a moment after the router's exit.
	eventually(t, 20*time.Second, "the tables are deleted", func() error {
		_, _, err := h.Run("nft", "delete table inet weft; delete table bridge weft")
		return err
	})
	for _, f := range blocked {
		if err := errors.Join(f.send(), f.receive(30*time.Second)); err != nil {
			t.Errorf("without a firewall, no datagram %s arrives either: %v", f.name, err)
		}
	}
}

// sourceNAT is a host that has each of weft's source NAT chains, and an affinity pin and a denial in their tables.
type sourceNAT struct {
	t                       *testing.T
	host                    *netlab.Host
	replica, client, pinned *workload
	virtual                 string
}

func newSourceNAT(t *testing.T, h, gateway *netlab.Host) *sourceNAT {
	t.Helper()
	s := &sourceNAT{
		t:       t,
		host:    h,
		replica: newPod(t, h, "replica"),
		client:  attachWorkload(t, h, "client"),
		pinned:  attachWorkload(t, h, "pinned"),
	}

	// A client with two addresses, of which only one may use a route, gets an alias.
	sh(t, gateway, "ip addr add 192.168.77.1/24 dev eth0")
	do(t, gateway, "expose", "--route", "192.168.77.0/24", "--network", "weft")
	do(t, h, "set", "--accept-routes")
	do(t, h, "client", "add", "laptop", "--network", "10.41.9.0/24,weft")
	eventually(t, stretched(30*time.Second), "the client has an alias", func() error {
		_, _, err := h.Run("nft", "list chain inet weft client-aliases")
		return err
	})

	s.replica.servesPorts(t, 80)
	s.replica.addr = do(t, h, "attach", "netns:"+s.replica.NetNSPath(), "--allow", "10.32.0.0/12:80/udp",
		"--label", "weft.balance=store", "--label", "weft.balance.affinity=client")
	sh(t, h, `nft 'table ip vpn { chain post { type nat hook postrouting priority 100
		ip daddr `+s.replica.addr+` masquerade; }; }'`)
	eventually(t, stretched(30*time.Second), "the virtual IP answers", func() error {
		out, _, _ := s.pinned.Run("dig", "+short", "@169.254.53.1", "store.weft.local")
		s.virtual = regexp.MustCompile(`250\.\d+\.\d+\.\d+`).FindString(out)
		if s.virtual == "" {
			return errText(out)
		}
		return s.pinned.Do(func() error { return echoes(s.virtual + ":80") })
	})

	forbidden := newDatagramFlow(t, "to a port without a rule", s.pinned, "0.0.0.0", s.replica, s.replica.addr)
	if err := forbidden.send(); err != nil {
		t.Fatal(err)
	}
	says(t, h, stretched(10*time.Second), []string{"denied"}, s.pinned.addr)
	return s
}

// survives checks that new flows get the right source while the router is replaced, and that the pin and the denial
// remain. The pinned client sends nothing that could recreate them.
func (s *sourceNAT) survives(what string, replaceRouter func()) {
	t := s.t
	t.Helper()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	lost := make(chan error, 1)
	go func() { lost <- s.keepOpeningFlows(ctx) }()
	replaceRouter()
	stop()
	if err := <-lost; err != nil {
		t.Errorf("during %s: %v", what, err)
	}

	pin := s.pinned.addr + " . " + s.virtual + " : " + s.replica.addr
	if pins := sh(t, s.host, "nft list map inet weft-services pins"); !strings.Contains(pins, pin) {
		t.Errorf("%s has lost the pin %s:\n%s", what, pin, pins)
	}
	if denials := do(t, s.host, "denied"); !strings.Contains(denials, s.pinned.addr) {
		t.Errorf("%s has lost the denial of %s:\n%s", what, s.pinned.addr, denials)
	}
}

// keepOpeningFlows opens flows from the replica to itself, whose source weft must translate, and from another client,
// whose source it must keep.
func (s *sourceNAT) keepOpeningFlows(ctx context.Context) error {
	for range wait.Poll(ctx, 2*time.Millisecond) {
		for _, from := range []*workload{s.replica, s.client} {
			if err := from.Do(s.askReplica); err != nil {
				return fmt.Errorf("a new flow from %s got no reply: %w", from.Name(), err)
			}
		}
	}
	return nil
}

// askReplica sends a datagram to the virtual IP from a new socket, and waits for the reply.
func (s *sourceNAT) askReplica() error {
	conn, err := net.Dial("udp", s.virtual+":80")
	if err != nil {
		return err
	}
	defer conn.Close()

	conn.SetDeadline(time.Now().Add(30 * time.Second))
	if _, err := conn.Write([]byte{0}); err != nil {
		return err
	}
	_, err = conn.Read(make([]byte, 1))
	return err
}

// withoutOwnerNames removes the comments in which nft names the process that owns a table. Its lookup
// sometimes fails, and it then prints "(null)".
func withoutOwnerNames(listing string) string {
	return regexp.MustCompile(` # progname .*`).ReplaceAllString(listing, "")
}

// keepFlowing sends on all flows in turn, and waits for each datagram that must pass.
func keepFlowing(ctx context.Context, passing, blocked []*datagramFlow) error {
	for round := 0; ctx.Err() == nil; round++ {
		for _, f := range blocked {
			// A datagram that is dropped at the output hook causes a permission error.
			if err := f.send(); err != nil && !errors.Is(err, os.ErrPermission) {
				return fmt.Errorf("datagram %d %s: %w", round, f.name, err)
			}
		}
		for _, f := range passing {
			if err := errors.Join(f.send(), f.receive(30*time.Second)); err != nil {
				return fmt.Errorf("datagram %d %s is lost: %w", round, f.name, err)
			}
		}
	}
	return nil
}

// datagramFlow is a pair of UDP sockets.
type datagramFlow struct {
	name             string
	sender, receiver *net.UDPConn
	to               netip.AddrPort
}

// newDatagramFlow opens the sockets. The source address need not be the sender's own.
func newDatagramFlow(t *testing.T, name string, from netNS, source string, to netNS, target string) *datagramFlow {
	t.Helper()
	listen := func(in netNS, addr string) (conn *net.UDPConn) {
		err := in.Do(func() error {
			fd, err := unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC, 0)
			if err != nil {
				return err
			}
			file := os.NewFile(uintptr(fd), name)
			defer file.Close()
			err = errors.Join(unix.SetsockoptInt(fd, unix.IPPROTO_IP, unix.IP_TRANSPARENT, 1),
				unix.Bind(fd, &unix.SockaddrInet4{Addr: netip.MustParseAddr(addr).As4()}))
			if err != nil {
				return err
			}
			c, err := net.FilePacketConn(file)
			conn, _ = c.(*net.UDPConn)
			return err
		})
		if err != nil {
			t.Fatalf("open a socket for datagrams %s: %v", name, err)
		}
		t.Cleanup(func() { conn.Close() })
		return conn
	}

	f := &datagramFlow{name: name, sender: listen(from, source), receiver: listen(to, target)}
	f.to = netip.MustParseAddrPort(f.receiver.LocalAddr().String())
	return f
}

// netNS is a host or a workload.
type netNS interface{ Do(func() error) error }

func (f *datagramFlow) send() error {
	_, err := f.sender.WriteToUDPAddrPort([]byte{0}, f.to)
	return err
}

func (f *datagramFlow) receive(within time.Duration) error {
	f.receiver.SetReadDeadline(time.Now().Add(within))
	_, err := f.receiver.Read(make([]byte, 1))
	return err
}

package wireguard

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/dev/testenv"
	"weft/internal/hint"
	"weft/peer"
)

// testHost is a thread with its own network and mount namespaces. It has a private /run, so no other host sees its
// control sockets. Child processes that the thread starts are on the same host.
type testHost struct {
	t      testing.TB
	name   string
	runDir string
	tid    int
	id     *peer.Identity
	calls  chan func()
	addr   netip.Addr // underlay
	inner  netip.Addr // on weftwg
	kind   Datapath   // zero: userspace
	queues int        // of a userspace device; 0 lets the device choose
}

func newHost(t testing.TB, name string) *testHost {
	t.Helper()
	testenv.NeedRoot(t)
	h := &testHost{t: t, name: name, runDir: t.TempDir(), id: mustIdentity(t), calls: make(chan func())}

	up := make(chan error)
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		// Never unlocked: the thread ends with this goroutine, and the
		// namespaces with the thread.
		runtime.LockOSThread()
		up <- h.unshare()
		for f := range h.calls {
			f()
		}
	}()
	err := <-up

	t.Cleanup(func() {
		if p, err := readPIDFile(h.runDir); err == nil {
			ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
			defer cancel()
			if err := p.stop(ctx); err != nil {
				t.Error(err)
			}
			reapChild(p.pid)
		}
		if t.Failed() {
			b, _ := os.ReadFile(logPath(h.runDir))
			t.Logf("device log of %s:\n%s", name, b)
		}
		close(h.calls)
		<-ended
	})

	if err != nil {
		t.Fatalf("create the namespaces of %s: %v", name, err)
	}
	return h
}

func (h *testHost) unshare() error {
	h.tid = unix.Gettid()
	if err := unix.Unshare(unix.CLONE_NEWNET | unix.CLONE_NEWNS); err != nil {
		return err
	}
	if err := unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, ""); err != nil {
		return err
	}
	if err := unix.Mount("tmpfs", "/run", "tmpfs", 0, "size=1m"); err != nil {
		return err
	}

	lo, err := netlink.LinkByName("lo")
	if err != nil {
		return err
	}
	return netlink.LinkSetUp(lo)
}

// do runs f on the host.
func (h *testHost) do(f func() error) error {
	done := make(chan error, 1)
	h.calls <- func() { done <- f() }
	return <-done
}

func (h *testHost) must(what string, f func() error) {
	h.t.Helper()
	if err := h.do(f); err != nil {
		h.t.Fatalf("%s on %s: %v", what, h.name, err)
	}
}

func (h *testHost) options() Options {
	self, err := os.Executable()
	if err != nil {
		h.t.Fatal(err)
	}
	return Options{
		Interface:   "weftwg",
		ListenPort:  6783,
		PrivateKey:  h.id.WireGuardPrivate(),
		RunDir:      h.runDir,
		Links:       links{},
		inlineCalls: true,
		MTU:         1420,
		Log:         slog.New(slog.DiscardHandler),
		Datapath:    cmp.Or(h.kind, Userspace),
		Executable:  []string{self, "device", "--leash", fmt.Sprint(os.Getpid()), "--queues", fmt.Sprint(h.queues)},
	}
}

// try opens the host's device.
func (h *testHost) try(o Options) (d *Device, err error) {
	h.do(func() error {
		d, err = Open(h.t.Context(), o)
		return nil
	})
	return d, err
}

func (h *testHost) open() *Device {
	h.t.Helper()
	d, err := h.try(h.options())
	if err != nil {
		h.t.Fatalf("open on %s: %v (hint: %s)", h.name, err, hint.First(err))
	}
	return d
}

func (h *testHost) status(d *Device) (st []PeerStatus, err error) {
	h.do(func() error {
		st, err = d.Status()
		return nil
	})
	return st, err
}

// up configures the link as package host does.
func (h *testHost) up() {
	h.t.Helper()
	h.must("bring weftwg up", func() error {
		link, err := netlink.LinkByName("weftwg")
		if err != nil {
			return err
		}
		addr, err := netlink.ParseAddr(netip.PrefixFrom(h.inner, 24).String())
		if err != nil {
			return err
		}
		addr6, err := netlink.ParseAddr(netip.PrefixFrom(h.inner6(), 64).String())
		if err != nil {
			return err
		}
		return errors.Join(netlink.AddrReplace(link, addr), netlink.AddrReplace(link, addr6), netlink.LinkSetUp(link))
	})
}

// inner6 is the host's IPv6 address on weftwg.
func (h *testHost) inner6() netip.Addr {
	return netip.AddrFrom16([16]byte{0: 0xfd, 15: h.inner.As4()[3]})
}

// listen opens a UDP socket on the host. The test may use it from any goroutine.
func (h *testHost) listen(a netip.AddrPort) *net.UDPConn {
	h.t.Helper()
	var c *net.UDPConn
	h.must("listen", func() (err error) {
		c, err = net.ListenUDP("udp", net.UDPAddrFromAddrPort(a))
		return err
	})
	h.t.Cleanup(func() { c.Close() })
	return c
}

// links stands in for package host.
type links struct{}

func (links) AddWireGuard(name string) error {
	return netlink.LinkAdd(&netlink.Wireguard{Name: name})
}

func (links) DeleteLink(name string) error {
	link, err := netlink.LinkByName(name)
	if err != nil {
		return nil
	}
	return netlink.LinkDel(link)
}

// newPair creates two hosts on one link.
func newPair(t testing.TB) (a, b *testHost) {
	t.Helper()
	a, b = newHost(t, "a"), newHost(t, "b")
	a.addr, b.addr = netip.MustParseAddr("192.168.48.11"), netip.MustParseAddr("192.168.48.12")
	a.inner, b.inner = netip.MustParseAddr("10.32.0.1"), netip.MustParseAddr("10.32.0.2")

	ns, err := os.Open(fmt.Sprintf("/proc/self/task/%d/ns/net", b.tid))
	if err != nil {
		t.Fatal(err)
	}
	defer ns.Close()
	a.must("make the wire", func() error {
		return netlink.LinkAdd(&netlink.Veth{Name: "eth0", PeerName: "eth0", PeerNamespace: netlink.NsFd(ns.Fd())})
	})

	for _, h := range []*testHost{a, b} {
		h.must("address the wire", func() error {
			link, err := netlink.LinkByName("eth0")
			if err != nil {
				return err
			}
			addr, err := netlink.ParseAddr(netip.PrefixFrom(h.addr, 24).String())
			if err != nil {
				return err
			}
			return errors.Join(netlink.AddrAdd(link, addr), netlink.LinkSetUp(link))
		})
	}
	return a, b
}

// peerOf returns the configuration that other hosts need for this host.
func (h *testHost) peerOf() PeerConfig {
	return PeerConfig{
		PublicKey:    h.id.WireGuardPublic(),
		PresharedKey: peer.Key{1, 2, 3},
		Keepalive:    25 * time.Second,
		Endpoint:     netip.AddrPortFrom(h.addr, 6783),
		AllowedIPs:   []netip.Prefix{netip.PrefixFrom(h.inner, 32), netip.PrefixFrom(h.inner6(), 128)},
	}
}

// passive is like peerOf without an endpoint, so the other host has to initiate. If two hosts initiate
// simultaneously, each answers the other's handshake, discards its own and retries after 5 s. That is standard
// WireGuard behavior, but too slow for tests.
func passive(c PeerConfig) PeerConfig {
	c.Endpoint = netip.AddrPort{}
	return c
}

func eventually(t testing.TB, what string, ok func() bool) {
	t.Helper()
	// The timeout only guards against a hang.
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for !ok() {
		if sleepBetweenPolls(ctx) != nil {
			t.Fatalf("timed out waiting for: %s", what)
		}
	}
}

// inFlight is how many of load's packets may be unanswered. Every queue on their path holds that many, so none is lost
// when a busy machine stalls a process.
const inFlight = 50

// load sends a packet every millisecond from a to b, which echoes it. It starts once the tunnel works, and runs until
// stop is called, which returns the number of lost packets.
func load(t testing.TB, a, b *testHost) (stop func() (sent, lost int)) {
	t.Helper()
	// An earlier load's port may still be in use: a process that another test starts inherits sockets until its exec.
	echo := b.listen(netip.AddrPortFrom(b.inner, 0))
	to := echo.LocalAddr().(*net.UDPAddr).AddrPort()
	conn := a.listen(netip.AddrPortFrom(a.inner, 0))

	var ends sync.WaitGroup
	ends.Go(func() {
		buf := make([]byte, 64)
		for {
			n, from, err := echo.ReadFromUDPAddrPort(buf)
			if err != nil {
				return
			}
			echo.WriteToUDPAddrPort(buf[:n], from)
		}
	})

	buf := make([]byte, 64)
	eventually(t, "a packet comes back", func() bool {
		conn.WriteToUDPAddrPort([]byte("first"), to)
		conn.SetReadDeadline(time.Now().Add(10 * time.Millisecond))
		_, err := conn.Read(buf)
		return err == nil
	})
	conn.SetReadDeadline(time.Time{})

	var sent, got atomic.Int32
	halt := make(chan struct{})
	var sender, receiver sync.WaitGroup
	sender.Go(func() {
		tick := time.NewTicker(time.Millisecond)
		defer tick.Stop()
		for {
			select {
			case <-halt:
				return
			case <-tick.C:
			}
			if sent.Load()-got.Load() >= inFlight {
				continue
			}
			if _, err := conn.WriteToUDPAddrPort(fmt.Appendf(nil, "%08d", sent.Load()), to); err != nil {
				t.Errorf("sending the test traffic failed: %v", err)
				return
			}
			sent.Add(1)
		}
	})

	back := make(map[string]bool)
	receiver.Go(func() {
		for {
			n, err := conn.Read(buf)
			if err != nil {
				return
			}
			// The length excludes the warm-up packets.
			if n == 8 && !back[string(buf[:n])] {
				back[string(buf[:n])] = true
				got.Add(1)
			}
		}
	})

	return func() (int, int) {
		n := sent.Load()
		eventually(t, "50 more packets are sent, which none is when so many are lost", func() bool { return sent.Load() > n+inFlight })
		close(halt)
		sender.Wait()

		// The last packets may be late on a busy machine. The wait only times out if some are lost.
		ctx, cancel := context.WithTimeout(t.Context(), 20*time.Second)
		defer cancel()
		for got.Load() < sent.Load() && sleepBetweenPolls(ctx) == nil {
		}

		conn.SetReadDeadline(time.Unix(1, 0))
		receiver.Wait()
		conn.Close()
		echo.Close()
		ends.Wait()
		return int(sent.Load()), int(sent.Load()) - len(back)
	}
}

// mustHint checks an error and its hint.
func mustHint(t *testing.T, err error, text, remedy string) {
	t.Helper()
	if err == nil || !strings.Contains(err.Error(), text) {
		t.Errorf("error %v: want %q in it", err, text)
	} else if h := hint.First(err); !strings.Contains(h, remedy) {
		t.Errorf("error %v: hint %q: want %q in it", err, h, remedy)
	}
}

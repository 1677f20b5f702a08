package host

import (
	"errors"
	"net"
	"net/netip"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/dev/testenv"
)

var loopbackBroadcast = netip.MustParseAddrPort("127.255.255.255:9")

func newOwnNamespace(t *testing.T) *Namespace {
	t.Helper()
	testenv.NeedRoot(t)
	n, err := NewNamespace()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(n.Close)
	return n
}

func enableLoopback(t *testing.T, n *Namespace) {
	t.Helper()
	lo := &netlink.Device{Index: 1}
	if err := n.sandbox.NL.LinkSetUp(lo); err != nil {
		t.Fatal(err)
	}
}

// cookieOf returns the kernel's identifier of a namespace, which it never reuses.
func cookieOf(t *testing.T, n *Namespace) uint64 {
	t.Helper()
	fd, err := n.sockets.Take(unix.SOCK_STREAM)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fd)

	cookie, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE)
	if err != nil {
		testenv.Missing(t, "SO_NETNS_COOKIE, of Linux 5.14")
	}
	return cookie
}

// socketsIn counts this process's sockets in the namespace with a cookie.
func socketsIn(t *testing.T, cookie uint64) (count int) {
	t.Helper()
	var files unix.Rlimit
	if err := unix.Getrlimit(unix.RLIMIT_NOFILE, &files); err != nil {
		t.Fatal(err)
	}
	for fd := range int(min(files.Cur, 1<<16)) {
		if got, err := unix.GetsockoptUint64(fd, unix.SOL_SOCKET, unix.SO_NETNS_COOKIE); err == nil && got == cookie {
			count++
		}
	}
	return count
}

func TestNamespaceSockets(t *testing.T) {
	t.Run("are in the namespace", func(t *testing.T) {
		n := newOwnNamespace(t)
		if _, err := n.DialUDP(loopbackBroadcast); !errors.Is(err, unix.ENETUNREACH) {
			t.Errorf("DialUDP without an interface = %v, want %v", err, unix.ENETUNREACH)
		}
	})

	t.Run("connect to a broadcast address, beyond the first batch", func(t *testing.T) {
		n := newOwnNamespace(t)
		enableLoopback(t, n)
		for i := range 100 {
			c, err := n.DialUDP(loopbackBroadcast)
			if err != nil {
				t.Fatalf("socket %d: %v", i, err)
			}
			c.Close()
		}
	})

	t.Run("reuse source ports", func(t *testing.T) {
		var got []byte
		err := newOwnNamespace(t).sandbox.Run(func() (err error) {
			got, err = os.ReadFile("/proc/sys/net/ipv4/tcp_tw_reuse")
			return err
		})
		if err != nil || strings.TrimSpace(string(got)) != "1" {
			t.Errorf("tcp_tw_reuse = %q, %v; want 1", got, err)
		}
	})

	t.Run("do not outlast a Close that races with them", func(t *testing.T) {
		n := newOwnNamespace(t)
		enableLoopback(t, n)
		cookie := cookieOf(t, n)

		var dialers, started sync.WaitGroup
		for range 4 {
			started.Add(1)
			dialers.Go(func() {
				markStarted := sync.OnceFunc(started.Done)
				defer markStarted()
				for {
					c, err := n.DialUDP(loopbackBroadcast)
					if err != nil {
						if !errors.Is(err, net.ErrClosed) {
							t.Errorf("DialUDP = %v, want %v", err, net.ErrClosed)
						}
						return
					}
					c.Close()
					markStarted()
				}
			})
		}
		started.Wait()
		n.Close()
		dialers.Wait()

		if left := socketsIn(t, cookie); left > 0 {
			t.Errorf("%d sockets keep the namespace alive", left)
		}
	})
}

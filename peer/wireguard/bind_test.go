package wireguard

import (
	"bytes"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"testing"
	"time"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"
	"golang.zx2c4.com/wireguard/conn"
)

// openBind opens a bind on a host, and returns the packets that it receives one by one.
func openBind(t *testing.T, h *testHost) (conn.Bind, uint16, <-chan received) {
	t.Helper()
	var b conn.Bind = new(bind)
	var fns []conn.ReceiveFunc
	var port uint16
	h.must("open a bind", func() (err error) {
		fns, port, err = b.Open(0)
		return err
	})
	if len(fns) != 2 {
		t.Fatalf("%d sockets: want one for each family", len(fns))
	}

	got := make(chan received)
	ends := make(chan struct{})
	for _, receive := range fns {
		go func() {
			defer func() { ends <- struct{}{} }()
			packets := make([][]byte, b.BatchSize())
			sizes := make([]int, b.BatchSize())
			from := make([]conn.Endpoint, b.BatchSize())
			for i := range packets {
				packets[i] = make([]byte, 65535)
			}
			for {
				n, err := receive(packets, sizes, from)
				if err != nil {
					return
				}
				for i := range n {
					got <- received{bytes.Clone(packets[i][:sizes[i]]), from[i]}
				}
			}
		}()
	}

	t.Cleanup(func() {
		b.Close()
		for range fns {
			for ended := false; !ended; {
				select {
				case <-ends:
					ended = true
				case <-got:
				}
			}
		}
	})
	return b, port, got
}

type received struct {
	packet []byte
	from   conn.Endpoint
}

func next(t *testing.T, got <-chan received) received {
	t.Helper()
	select {
	case r := <-got:
		return r
	case <-time.After(time.Minute):
		t.Fatal("no packet arrived")
		return received{}
	}
}

// loopback adds an address to lo or removes it, and waits until the kernel has finished.
func (h *testHost) loopback(add bool, prefix netip.Prefix) {
	h.t.Helper()
	h.must("change the addresses of lo", func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		a, err := netlink.ParseAddr(prefix.String())
		if err != nil {
			return err
		}
		if !add {
			return netlink.AddrDel(lo, a)
		}
		return netlink.AddrAdd(lo, a)
	})

	eventually(h.t, "lo has its addresses", func() (local bool) {
		h.do(func() error {
			rs, err := netlink.RouteGet(prefix.Addr().AsSlice())
			local = err == nil && rs[0].Type == unix.RTN_LOCAL
			return nil
		})
		return local == add
	})
}

// single returns the prefix that contains only one address.
func single(addr string) netip.Prefix {
	a := netip.MustParseAddr(addr)
	return netip.PrefixFrom(a, a.BitLen())
}

func mustEndpoint(t *testing.T, b conn.Bind, addr string, port uint16) conn.Endpoint {
	t.Helper()
	e, err := b.ParseEndpoint(netip.AddrPortFrom(netip.MustParseAddr(addr), port).String())
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// A dual-stack host alternates between IPv4 and IPv6 peers. Each packet must reach its own destination.
func TestBindMixedFamilies(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	addrs := []string{"127.0.0.1", "fd57:1:2:3:4:5:6:7", "127.0.0.2", "fd57:7:6:5:4:3:2:1"}
	for _, i := range []int{1, 3} {
		h.loopback(true, single(addrs[i]))
	}
	b, _, _ := openBind(t, h)
	peers := make([]*net.UDPConn, len(addrs))
	ends := make([]conn.Endpoint, len(addrs))
	for i, a := range addrs {
		peers[i] = h.listen(netip.AddrPortFrom(netip.MustParseAddr(a), 0))
		ends[i] = mustEndpoint(t, b, a, uint16(peers[i].LocalAddr().(*net.UDPAddr).Port))
	}

	for round := range 20 {
		for i := range addrs {
			text := fmt.Sprintf("%d for %s", round, addrs[i])
			if err := b.Send([][]byte{[]byte(text)}, ends[i]); err != nil {
				t.Fatalf("Send(%q) failed: %v", text, err)
			}
			buf := make([]byte, 100)
			peers[i].SetReadDeadline(time.Now().Add(time.Minute))
			if n, err := peers[i].Read(buf); err != nil || string(buf[:n]) != text {
				t.Fatalf("%s has %q, %v: want %q", addrs[i], buf[:n], err, text)
			}
		}
	}
}

// Batches contain packets of many sizes, which are coalesced where possible.
func TestBindBatches(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	from, _, _ := openBind(t, h)
	_, port, got := openBind(t, h)

	for _, addr := range []string{"127.0.0.1", "::1"} {
		to := mustEndpoint(t, from, addr, port)
		for _, sizes := range [][]int{
			{1}, {100, 100, 100}, {100, 100, 60, 100}, {60, 100, 100, 20, 20}, {1452, 32, 1452},
			slices.Repeat([]int{1452}, 128), slices.Repeat([]int{32}, 128), {30000, 30000, 30000}, {65507},
		} {
			var batch [][]byte
			for i, n := range sizes {
				batch = append(batch, bytes.Repeat([]byte{byte(i + 1)}, n))
			}

			if err := from.Send(batch, to); err != nil {
				t.Fatalf("Send of packets of %v bytes to %s failed: %v", sizes, addr, err)
			}
			for i := range batch {
				if r := next(t, got); !bytes.Equal(r.packet, batch[i]) {
					t.Fatalf("packet %d of %v over %s differs from what was sent: %d bytes, starting with %v",
						i, sizes, addr, len(r.packet), r.packet[:1])
				}
			}
		}
	}
}

// The operator may choose an MTU that results in packets larger than the NIC's MTU.
func TestBindSendsPacketsAboveNICMTU(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	h.must("set the MTU of lo", func() error {
		lo, err := netlink.LinkByName("lo")
		if err != nil {
			return err
		}
		return netlink.LinkSetMTU(lo, 1500)
	})
	from, _, _ := openBind(t, h)
	_, port, got := openBind(t, h)

	for _, addr := range []string{"127.0.0.1", "::1"} {
		for range 2 {
			if err := from.Send([][]byte{make([]byte, 3000), make([]byte, 3000), make([]byte, 100)}, mustEndpoint(t, from, addr, port)); err != nil {
				t.Fatalf("Send of packets above the MTU to %s failed: %v", addr, err)
			}
			for _, want := range []int{3000, 3000, 100} {
				if r := next(t, got); len(r.packet) != want {
					t.Fatalf("received %[2]d bytes over %[1]s, want %[3]d", addr, len(r.packet), want)
				}
			}
		}
	}

	for _, s := range []*udpSocket{from.(*bind).v4, from.(*bind).v6} {
		eventually(t, "packets travel whole again", func() bool { return !s.mayFragment.Load() })
	}
}

// A reply must come from the address that the request was sent to, or a NAT drops it. If the host loses that address,
// it sends from another one.
func TestBindRepliesFromDestinationAddress(t *testing.T) {
	t.Parallel()
	h := newHost(t, "a")
	b, port, got := openBind(t, h)

	for from, second := range map[string]string{"127.0.0.1": "10.0.0.2", "::1": "fd57::2"} {
		h.loopback(true, single(second))
		at := netip.AddrPortFrom(netip.MustParseAddr(second), port)
		peer := h.listen(netip.AddrPortFrom(netip.MustParseAddr(from), 0))
		if _, err := peer.WriteToUDPAddrPort([]byte("question"), at); err != nil {
			t.Fatalf("sending a request to %v failed: %v", at, err)
		}
		asked := next(t, got)

		answer := func() netip.AddrPort {
			t.Helper()
			if err := b.Send([][]byte{[]byte("answer"), []byte("answer")}, asked.from); err != nil {
				t.Fatalf("reply to a request for %v: %v", at, err)
			}
			var from netip.AddrPort
			for range 2 {
				buf := make([]byte, 100)
				peer.SetReadDeadline(time.Now().Add(time.Minute))
				n, f, err := peer.ReadFromUDPAddrPort(buf)
				if err != nil || string(buf[:n]) != "answer" {
					t.Fatalf("unexpected reply to a request for %v: %q, %v", at, buf[:n], err)
				}
				from = unmapped(f)
			}
			return from
		}

		if from := answer(); from != at {
			t.Errorf("the reply came from %v, want %v", from, at)
		}

		h.loopback(false, single(second))
		if from := answer(); from == at || from.Port() != port {
			t.Errorf("the reply came from %v, want another address than the removed %v, with the same port", from, at)
		}
	}
}

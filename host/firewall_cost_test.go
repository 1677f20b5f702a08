package host

import (
	"fmt"
	"log/slog"
	"net/netip"
	"runtime"
	"testing"
	"time"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"

	"weft/dev/bench/measure"
	"weft/dev/testenv"
	"weft/host/internal/nft"
)

// The two containers whose traffic is measured, and one on another host.
const costClient, costServer, costRemote = "10.32.0.1", "10.32.0.2", "10.40.0.1"

// maxPorts is how many containers and imports fit on a bridge.
const maxPorts = 1023

// countedItem is something of which a host can have many.
type countedItem struct {
	name  string
	limit int                      // from docs/limits.md
	add   func(h *testHost, n int) // gives the host n of them, with its next Apply
}

// maxGrowth limits the cost of a packet at an item's limit, as a multiple of its cost with one item.
const maxGrowth = 1.2

var countedItems = []countedItem{
	{name: "published ports", limit: 256, add: func(h *testHost, n int) {
		var ports []HeldPort
		for i := range uint16(n) {
			ports = append(ports, HeldPort{Port: 20000 + i}, HeldPort{Port: 20000 + i, UDP: true})
		}
		h.must(func() error { return h.h.HoldPorts(ports) })
		h.t.Cleanup(func() { h.must(h.h.SuspendPorts) })
	}},
	// To this package, an import is a container.
	{name: "imports or containers", limit: maxPorts - 2, add: func(h *testHost, n int) { h.addIdle(n) }},
	{name: "advertised routes", limit: 64, add: func(h *testHost, n int) {
		h.sh("ip link add eth1 up type veth peer name end; ip link set end up; ip addr add 192.168.0.1/16 dev eth1")
		h.c.Routes.Exported = numberedRoutes(n)
	}},
	{name: "accepted routes", limit: 256, add: func(h *testHost, n int) { h.c.Routes.Accepted = numberedRoutes(n) }},
	{name: "WireGuard clients", limit: 256, add: func(h *testHost, n int) {
		h.c.Clients.DNS = netip.MustParseAddr("10.32.0.53")
		for i := range n {
			for network := range 16 {
				h.c.Clients.Addrs = append(h.c.Clients.Addrs, netip.PrefixFrom(nthAddr("10.34.0.1", network<<10+i), 22))
			}
		}
	}},
	// This many fill an oplog. Each has a container, and a subnet outside the mesh's range.
	{name: "networks", limit: 950, add: func(h *testHost, n int) {
		for i := range n {
			addr := netip.PrefixFrom(nthAddr("10.64.0.1", i<<9), 24)
			h.c.MeshPrefixes, h.c.OwnedPrefixes = append(h.c.MeshPrefixes, addr.Masked()), append(h.c.OwnedPrefixes, addr.Masked())
			h.c.Containers = append(h.c.Containers, Container{Veth: VethName(addr.String()), Addrs: []netip.Prefix{addr}})
		}
	}},
	{name: "virtual IPs", limit: 16384, add: func(h *testHost, n int) {
		services := []Service{{Addr: netip.MustParseAddr("250.32.0.1"), Backends: addresses(costServer)}}
		for i := range n - 1 {
			services = append(services, Service{Addr: nthAddr("250.33.0.1", i), Backends: []netip.Addr{nthAddr("10.41.0.1", i)}})
		}
		h.must(func() error { return h.h.SetServices(services) })
	}},
	// With 64 allow rules each, they also come close to the limit of those.
	{name: "containers with access rules", limit: maxPorts - 1, add: func(h *testHost, n int) {
		h.c.Access.Guarded = append(addresses(costServer), h.addIdle(n-1)...)
		for _, to := range h.c.Access.Guarded {
			for _, from := range addresses(costClient, costRemote) {
				for port := range uint16(32) {
					rule := AllowRule{to.As4(), from.As4(), from.As4(), unix.IPPROTO_UDP, 1 + port, 1 + port}
					h.c.Access.Rules = append(h.c.Access.Rules, rule)
				}
			}
		}
	}},
	{name: "audited containers", limit: maxPorts - 1, add: func(h *testHost, n int) {
		h.c.Access.Audited = append(addresses(costServer), h.addIdle(n-1)...)
	}},
}

// nthAddr returns the address that comes n after first.
func nthAddr(first string, n int) netip.Addr {
	b := netip.MustParseAddr(first).As4()
	n += int(b[1])<<16 | int(b[2])<<8 | int(b[3])
	return netip.AddrFrom4([4]byte{b[0], byte(n >> 16), byte(n >> 8), byte(n)})
}

func numberedRoutes(n int) (routes []Route) {
	for i := range n {
		routes = append(routes, Route{Prefix: netip.PrefixFrom(nthAddr("192.168.1.0", i<<5), 28), Sources: parsePrefixes("10.32.0.0/12")})
	}
	return routes
}

// addIdle adds containers that have their set elements and routes, but no interface.
func (h *testHost) addIdle(n int) (addrs []netip.Addr) {
	for i := range n {
		addr := nthAddr("10.33.0.1", i)
		addrs = append(addrs, addr)
		h.c.Containers = append(h.c.Containers, Container{Veth: VethName(addr.String()), Addrs: []netip.Prefix{netip.PrefixFrom(addr, 12)}})
	}
	return addrs
}

// Every packet at a hook passes the rules of its base chains, so no item may have a rule of its own there.
func TestBaseChainsDoNotGrow(t *testing.T) {
	for _, item := range countedItems {
		t.Run(item.name, func(t *testing.T) {
			t.Parallel()
			countRules := func(n int) (rules int) {
				h := newTestHost(t)
				item.add(h, n)
				h.apply()
				h.must(func() error {
					chains, err := nft.ReadChains(nft.NewConn(), func(c *nftables.Chain) bool { return c.Hooknum != nil })
					for _, c := range chains {
						rules += len(c.Rules)
					}
					return err
				})
				return rules
			}

			if one, several := countRules(1), countRules(5); several != one {
				t.Errorf("the base chains have %d rules with one item, and %d with five", one, several)
			}
		})
	}
}

// costPath is a pair of descriptors between which datagrams cross a host.
type costPath struct {
	client, server int
	request        []byte
}

var costPathNames = [...]string{"unrelated", "one host", "two hosts"}

// newCostPaths sets up a host with n of an item, and returns its paths: over loopback, between two of its containers,
// and between its tunnel and a container. The host has neither br_netfilter nor the fast path, which would skip the
// firewall. A TUN device stands in for the tunnel, so the paths include no encryption.
func newCostPaths(t *testing.T, item countedItem, n int) (paths [len(costPathNames)]costPath) {
	keep := func(fd int, err error) int {
		t.Cleanup(func() { unix.Close(fd) })
		return must(fd, err)
	}
	socket := func(s *space, from, to string) (fd int) {
		sockaddr := func(text string) unix.Sockaddr {
			a := netip.MustParseAddrPort(text)
			return &unix.SockaddrInet4{Addr: a.Addr().As4(), Port: int(a.Port())}
		}
		s.in(func() { fd = keep(unix.Socket(unix.AF_INET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)) })
		must(0, unix.Bind(fd, sockaddr(from)))
		must(0, unix.Connect(fd, sockaddr(to)))
		return fd
	}

	h := newTestHost(t)
	h.h = New(slog.New(slog.DiscardHandler))
	h.c.OwnedPrefixes = parsePrefixes("10.32.0.0/13")
	var tunnel int
	h.in(func() {
		tunnel = keep(unix.Open("/dev/net/tun", unix.O_RDWR|unix.O_CLOEXEC|unix.O_NONBLOCK, 0))
		req := must(unix.NewIfreq(Tunnel))
		req.SetUint16(unix.IFF_TUN | unix.IFF_NO_PI)
		must(0, unix.IoctlIfreq(tunnel, unix.TUNSETIFF, req))
	})
	h.apply()
	client, server := h.container("client", costClient+"/12"), h.container("server", costServer+"/12")
	if n > 0 {
		item.add(h, n)
		h.apply()
	}
	h.sh("cd /proc/sys/net; [ ! -d bridge ] || echo 0 | tee bridge/bridge-nf-call-*")

	payload := make([]byte, 36)
	fromRemote, _ := craftedPacket{
		from:  netip.MustParseAddrPort(costRemote + ":7"),
		to:    netip.MustParseAddrPort(costServer + ":10"),
		proto: unix.IPPROTO_UDP,
		size:  64,
	}.ip()
	return [...]costPath{
		{socket(h.space, "127.0.0.1:7", "127.0.0.1:9"), socket(h.space, "127.0.0.1:9", "127.0.0.1:7"), payload},
		{socket(client, costClient+":7", costServer+":9"), socket(server, costServer+":9", costClient+":7"), payload},
		{tunnel, socket(server, costServer+":10", costRemote+":7"), fromRemote},
	}
}

// packetCost returns the nanoseconds of the calling thread's CPU time for one packet, as the mean of some requests and
// replies. The kernel handles a packet within the call that sends it, and the thread's clock includes that unless the
// kernel has CONFIG_IRQ_TIME_ACCOUNTING.
func (p costPath) packetCost() (float64, error) {
	const requests = 200
	buf := make([]byte, 1500)
	pass := func(from, to int, data []byte) error {
		if _, err := unix.Write(from, data); err != nil {
			return err
		}
		for deadline := time.Now().Add(patience); time.Now().Before(deadline); {
			if _, err := unix.Read(to, buf); err != unix.EAGAIN {
				return err
			}
			unix.Poll([]unix.PollFd{{Fd: int32(to), Events: unix.POLLIN}}, 1000)
		}
		return unix.ETIMEDOUT
	}

	var began, ended unix.Timespec
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &began)
	for range requests {
		if err := pass(p.client, p.server, p.request); err != nil {
			return 0, fmt.Errorf("request: %w", err)
		}
		if err := pass(p.server, p.client, buf[:36]); err != nil {
			return 0, fmt.Errorf("reply: %w", err)
		}
	}
	unix.ClockGettime(unix.CLOCK_THREAD_CPUTIME_ID, &ended)
	return float64(ended.Nano()-began.Nano()) / (2 * requests), nil
}

// TestPacketCostBench compares the CPU time of a 64-byte UDP packet on three hosts: without an item, with one, and with
// as many as a host can have. Each round measures all three in rotating order, and ratios are taken within a round.
func TestPacketCostBench(t *testing.T) {
	testenv.Bench(t, "bench-packets")
	rounds := testenv.Size(t, 41)

	for _, item := range countedItems {
		t.Run(item.name, func(t *testing.T) {
			hosts := [...][len(costPathNames)]costPath{newCostPaths(t, item, 0), newCostPaths(t, item, 1), newCostPaths(t, item, item.limit)}
			// The thread is never unlocked, so that it exits with the test.
			runtime.LockOSThread()

			for path, name := range costPathNames {
				var without, oneToNone, limitToOne []float64
				for round := range rounds {
					var costs [len(hosts)]float64
					for i := range hosts {
						host := (round + i) % len(hosts)
						costs[host] = must(hosts[host][path].packetCost())
					}
					without = append(without, costs[0])
					oneToNone = append(oneToNone, costs[1]/costs[0])
					limitToOne = append(limitToOne, costs[2]/costs[1])
				}

				growth := measure.SpreadOf(limitToOne)
				t.Logf("%-9s  none: %5.0f ns  one to none: %s  %d to one: %s", name, measure.SpreadOf(without).Median,
					measure.SpreadOf(oneToNone).Format(2), item.limit, growth.Format(2))

				if testenv.ChecksTiming() && growth.Median > maxGrowth {
					t.Errorf("%s: the cost grows by a factor of %.2f, want at most %.2f", name, growth.Median, maxGrowth)
				}
			}
		})
	}
}

package host

import (
	"errors"
	"fmt"
	"net/netip"
	"os"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/underlay"
)

// The packets of routes are tested with real tunnels in package integration.
//
//weft:stage other-nft
func TestRoutesAreAddedAndRemoved(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.sh(`sysctl -qw net.ipv4.ip_forward=0
		ip link add eth1 type veth peer name end; ip addr add 192.168.1.1/24 dev eth1
		ip link add docker0 type bridge; ip addr add 192.168.9.1/24 dev docker0
		for l in eth1 end docker0; do ip link set $l up; done`)
	h.apply()
	h.container("a", "10.32.0.1/12")
	h.apply()
	state := func() string {
		return h.sh("nft -s list table inet weft; ip rule; ip -4 route show table 88; " +
			"cd /proc/sys/net/ipv4/conf; grep . eth1/forwarding docker0/forwarding")
	}
	before := state()

	wide := netip.MustParsePrefix("192.168.0.0/20")
	sources := parsePrefixes("10.32.0.0/13")
	h.c.Routes = Routes{
		Accepted: []Route{{
			Prefix:  netip.MustParsePrefix("10.1.0.0/16"),
			Sources: sources,
			MTU:     1300,
			Aliases: []SourceNAT{{netip.MustParseAddr("10.32.0.7"), netip.MustParseAddr("10.33.0.7")}},
		}},
		Exported: []Route{{Prefix: wide, Sources: sources}},
	}
	h.apply()
	with := state()
	for _, want := range []string{
		"10.1.0.0/16 dev weftwg proto 87 scope link mtu 1300", "unreachable 10.1.0.0/16",
		"ip saddr 10.32.0.7 snat ip to 10.33.0.7",
		`elements = { "eth1" }`, "eth1/forwarding:87", "docker0/forwarding:0", "jump from-opened",
	} {
		if !strings.Contains(with, want) {
			t.Errorf("%q is missing in:\n%s", want, with)
		}
	}
	if main := h.sh("ip route"); strings.Contains(main, "10.1.0.0") {
		t.Errorf("the host's own traffic is rerouted:\n%s", main)
	}
	h.sh("nft list table inet weft | sed 's/table inet weft/table inet copy/' | nft -c -f -")

	written := func() (n uint32) {
		h.in(func() { n, _ = nft.Generation() })
		return n
	}
	n := written()
	h.apply()
	if written() != n {
		t.Error("unchanged rules were written again")
	}

	h.in(func() {
		for p, want := range map[string]bool{wide.String(): true, "192.168.9.0/24": false, "172.30.0.0/16": false} {
			if got := new(Host).CanExport(netip.MustParsePrefix(p)); got != want {
				t.Errorf("CanExport(%s) = %t, want %t", p, got, want)
			}
		}
	})

	routes := h.c.Routes
	h.c.Routes = Routes{}
	h.apply()
	if state() != before {
		t.Errorf("after the last route:\n%s\nwant:\n%s", state(), before)
	}

	// Once another program has enabled forwarding, weft neither restricts nor disables it.
	h.c.Routes = routes
	h.apply()
	h.sh("sysctl -qw net.ipv4.ip_forward=1")
	h.apply()
	if strings.Contains(state(), "jump from-opened") {
		t.Errorf("forwarding is still restricted:\n%s", state())
	}

	h.c.Routes = Routes{}
	h.apply()
	if !strings.Contains(state(), "eth1/forwarding:1") {
		t.Errorf("forwarding was disabled:\n%s", state())
	}
}

// A gateway on which weft has enabled forwarding must not route between two networks on the same LAN. A bridge must
// still switch their frames.
//
//weft:stage other-nft
func TestGatewayDoesNotRouteBackToLAN(t *testing.T) {
	t.Parallel()
	for _, exit := range []string{"eth1", "br0"} {
		t.Run(exit, func(t *testing.T) {
			h, lan, far := newTestHost(t), newTestHost(t), newTestHost(t)
			h.tunnel()
			h.sh("sysctl -qw net.ipv4.ip_forward=0")
			// With eth1, the LAN machine switches between the other two. With br0, the gateway does.
			hub := map[string]*testHost{"eth1": lan, "br0": h}[exit]
			hub.sh("ip link add br0 up type bridge; sysctl -eqw net.bridge.bridge-nf-call-iptables=1")
			for i, m := range []*testHost{h, lan, far} {
				dev := "br0"
				if m != hub {
					dev = "eth1"
					hub.sh(fmt.Sprintf("ip link add enp%d up master br0 type veth peer name eth1 netns %s", i, m.path()))
				}
				m.sh(fmt.Sprintf("ip link set %s up; ip addr add 192.168.1.%d/24 dev %[1]s", dev, i+1))
			}
			far.sh("ip addr add 192.168.2.3/32 dev lo")
			far.echoAt("192.168.1.3:9")
			far.echoAt("192.168.2.3:9")
			h.sh("ip route add 192.168.2.0/24 via 192.168.1.3; sysctl -qw net.ipv4.conf." + exit + ".send_redirects=0")
			lan.sh("ip route add 192.168.2.0/24 via 192.168.1.1")

			h.c.Routes.Exported = []Route{{Prefix: netip.MustParsePrefix("192.168.1.0/24"), Sources: h.c.MeshPrefixes}}
			h.apply()
			lan.reaches("192.168.1.3:9")
			lan.misses("192.168.2.3:9")
			h.sh("nft list table inet weft | sed 's/table inet weft/table inet copy/' | nft -c -f -")

			// An interface that cannot be closed stays confined after the last route is gone.
			routes, restore := h.c.Routes, h.freezeSysctls("ipv4/conf")
			h.c.Routes = Routes{}
			if err := h.tryApply(); !errors.Is(err, unix.EROFS) {
				t.Fatalf("Apply returned %v, want the failure to disable forwarding", err)
			}
			lan.reaches("192.168.1.3:9")
			lan.misses("192.168.2.3:9")
			restore()
			h.c.Routes = routes

			h.sh("sysctl -qw net.ipv4.ip_forward=1") // the administrator's choice
			h.apply()
			lan.reaches("192.168.2.3:9")
		})
	}
}

// freezeSysctls makes the Host's writes below /proc/sys/net/PATH fail, until restore is called.
func (h *testHost) freezeSysctls(path string) (restore func()) {
	var frozen *os.Root
	var err error
	h.in(func() {
		var tree int
		tree, err = unix.OpenTree(unix.AT_FDCWD, "/proc/sys/net/"+path, unix.OPEN_TREE_CLONE|unix.OPEN_TREE_CLOEXEC)
		if err != nil {
			return
		}
		h.t.Cleanup(func() { unix.Close(tree) })
		err = unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &unix.MountAttr{Attr_set: unix.MOUNT_ATTR_RDONLY})
		if err == nil {
			frozen, err = os.OpenRoot(fmt.Sprint("/proc/self/fd/", tree))
		}
	})
	if err != nil {
		h.t.Fatal(err)
	}

	writable := h.h.sysctls[path]
	h.h.sysctls[path] = frozen
	return func() {
		frozen.Close()
		h.h.sysctls[path] = writable
	}
}

// A wide route must not hide the network of its own interface.
func TestNetworks(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.apply()
	h.sh(`ip link add eth1 up type veth peer name end; ip addr add 192.168.48.2/24 dev eth1
		ip link add docker0 up type bridge; ip addr add 172.17.0.1/16 dev docker0
		ip route add 192.168.0.0/16 via 192.168.48.1; ip route add default via 192.168.48.1`)

	h.in(func() {
		all, err := underlay.Networks()
		all = slices.DeleteFunc(all, func(n underlay.Network) bool { return n.Dev == "lo" || n.Prefix.IsSingleIP() })
		const want = "[{172.17.0.0/16 docker0 false true} {192.168.0.0/16 eth1 true false} {192.168.48.0/24 eth1 false false}]"
		if got := fmt.Sprint(all); got != want || err != nil {
			t.Errorf("Networks() = %s, %v; want %s", got, err, want)
		}
		if h.h.CanExportBy("eth1") || h.h.CanExportBy("absent") {
			t.Error("CanExportBy accepts an interface that has no carrier or does not exist")
		}
	})
}

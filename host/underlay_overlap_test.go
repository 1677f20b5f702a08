package host

import (
	"errors"
	"fmt"
	"net/netip"
	"strings"
	"syscall"
	"testing"

	"weft/host/underlay"
)

// overlaps formats the overlaps of a prefix as one line.
func (h *testHost) overlaps(p string) string {
	h.t.Helper()
	var out []string
	h.in(func() {
		os, err := underlay.Overlaps(netip.MustParsePrefix(p))
		if err != nil {
			h.t.Fatal(err)
		}
		for _, o := range os {
			out = append(out, fmt.Sprintf("%v %s %d", o.Route, o.Dev, o.Table))
		}
	})
	return strings.Join(out, ", ")
}

func TestOverlaps(t *testing.T) {
	h := newTestHost(t)
	h.sh(`ip link add eth0 type bridge; ip link set eth0 up; ip addr add 10.40.1.1/24 dev eth0
ip route add default via 10.40.1.2; ip route add 0.0.0.0/1 via 10.40.1.3; ip route add unreachable 10.80.0.0/16
ip addr add 10.90.0.7/32 dev lo; ip route add 172.16.0.0/12 via 10.40.1.4; ip route add 172.30.0.0/16 via 10.40.1.4`)
	h.c.MeshPrefixes = parsePrefixes("10.32.0.0/16")
	h.apply()
	h.container("a", "10.32.0.1/16")

	for p, want := range map[string]string{
		"10.32.0.0/12":    "10.40.1.0/24 eth0 0",
		"10.40.1.128/25":  "10.40.1.0/24 eth0 0", // a range on the LAN itself
		"10.32.0.0/16":    "",                    // ours
		"10.64.0.0/12":    "",                    // only the default route and its two halves
		"10.80.1.0/24":    "10.80.0.0/16  0",
		"10.88.0.0/13":    "10.90.0.7/32 lo 0",
		"172.16.0.0/12":   "172.16.0.0/12 eth0 0, 172.30.0.0/16 eth0 0",
		"172.30.128.0/17": "172.16.0.0/12 eth0 0",
	} {
		if got := h.overlaps(p); got != want {
			t.Errorf("Overlaps(%s): %s; want %s", p, got, want)
		}
	}
}

// A table that a policy rule refers to counts if the kernel uses it, for the destinations that it then routes.
func TestOverlapsByRule(t *testing.T) {
	h := newTestHost(t)
	h.sh(`ip link add tun7 type bridge; ip link set tun7 up; ip addr add 192.0.2.1/24 dev tun7
ip route add 10.0.0.0/8 dev tun7 table 52; ip route add default dev tun7 table 53`)
	h.tunnel()
	h.apply()

	for _, c := range []struct{ rule, want string }{
		{"", ""}, // no rule refers to them
		{"pref 5270 lookup 52", "10.0.0.0/8 tun7 52"},
		{"pref 5270 lookup 53", ""}, // a default route is not a network
		{"pref 5270 to 10.40.0.0/16 lookup 53", "10.40.0.0/16 tun7 53"},
		{"pref 5270 fwmark 7 lookup 52", ""},
		{"pref 5270 from 192.0.2.1 lookup 52", ""},
		{"pref 40000 lookup 52", ""}, // after the main table
	} {
		if c.rule != "" {
			h.sh("ip rule add " + c.rule)
		}
		if got := h.overlaps("10.32.0.0/12"); got != c.want {
			t.Errorf("with rule %q: %s; want %s", c.rule, got, c.want)
		}
		if c.rule != "" {
			h.sh("ip rule del " + c.rule)
		}
	}

	// This is what wg-quick does: it consults the main table first, except for its default route.
	h.sh("ip rule add pref 100 lookup main suppress_prefixlength 0; ip rule add pref 101 lookup 53")
	if got := h.overlaps("10.32.0.0/12"); got != "" {
		t.Errorf("weft's routes are asked first, and yet: %s", got)
	}

	// A VPN may later overtake the exemption that doctor suggests.
	h.sh("ip rule add pref 99 to 10.32.0.0/12 lookup main; ip rule add pref 86 lookup 53")
	if got := h.overlaps("10.32.0.0/12"); got != "" {
		t.Errorf("an exemption from the VPN counts as its network: %s", got)
	}
}

// If a host network or a VPN overlaps the mesh's addresses, containers still reach containers, and the host's programs
// still reach that network. Stop returns the remaining addresses to the host, but not to containers.
func TestOverlapPreservesHostRoutes(t *testing.T) {
	t.Parallel()
	h, h2 := newTestHost(t), newTestHost(t)
	h2.c.Control = netip.MustParseAddr("fd57:4e1f:aa01:2::2")
	join(t, h.tunnel(), h2.tunnel())
	lan := h.lan()
	h.sh("ip addr add 10.44.0.1/24 dev lan0; sysctl -qw net.ipv4.conf.all.rp_filter=1")
	lan.sh("ip addr add 10.44.0.2/24 dev eth0; ip addr add 10.45.0.2/32 dev lo")
	h.apply()
	h2.apply()

	a, b := h.container("a", "10.32.0.1/12"), h2.container("b", "10.44.0.9/12")
	twin := h.container("twin", "10.44.0.2/12") // the same address as a neighbour of the host
	other := newSpace(t)                        // a Docker container that is not on the mesh
	h.sh("ip link add docker0 type bridge; ip addr add 172.17.0.1/16 dev docker0; ip link set docker0 up")
	h.run("ip", "link", "add", "veth1", "master", "docker0", "up", "type", "veth", "peer", "name", "eth0", "netns", other.path())
	other.sh("ip addr add 172.17.0.2/16 dev eth0; ip link set eth0 up; ip route add default via 172.17.0.1")
	a.echo(9)
	b.echo(9)
	lan.echoAt("10.44.0.2:9")
	lan.echoAt("10.45.0.2:9")
	h.echo(99)
	h.echoAt("169.254.53.1:53")

	check := func(when string, host, others, containers bool) {
		t.Helper()
		for _, c := range []struct {
			what string
			from *space
			to   string
			want bool
		}{
			{"a container to one on another host", a, "10.44.0.9:9", containers},
			{"a container to DNS", a, "169.254.53.1:53", true},
			{"a container with a neighbour's address to one on another host", twin, "10.44.0.9:9", containers},
			{"a container with a neighbour's address to DNS", twin, "169.254.53.1:53", true},
			{"the host to its network", h.space, "10.44.0.2:9", true},
			{"the host's network to the host", lan, "10.44.0.1:99", true},
			{"the host to the mesh's addresses elsewhere", h.space, "10.45.0.2:9", host},
			{"somebody else's container to the host's network", other, "10.44.0.2:9", true},
			{"somebody else's container to one of the mesh", other, "10.32.0.1:9", false},
			{"somebody else's container to the mesh's addresses elsewhere", other, "10.45.0.2:9", others},
			{"a container to the host's network", a, "10.44.0.2:9", false},
		} {
			wait := moment
			if c.want {
				wait = patience
			}
			if err := c.from.ask("", c.to, wait); (err == nil) != c.want {
				t.Errorf("%s: %s: error %v, want reachable = %v", when, c.what, err, c.want)
			}
		}
	}

	check("a LAN in the range", false, false, true)
	h.sh("ip route add 10.44.0.8/29 via 10.44.0.2")
	check("a narrower route", false, false, true)

	h.sh("ip route add 10.0.0.0/8 via 10.44.0.2 table 52; ip rule add pref 5270 lookup 52")
	h.apply()
	check("a policy rule", true, true, true)
	if err := lan.ask("10.45.0.2", "10.44.0.1:99", patience); err != nil {
		t.Errorf("a policy rule: who is at the mesh's addresses elsewhere does not reach the host: %v", err)
	}

	h.sh("ip rule del pref 5270")
	h.apply()
	h.in(func() {
		if err := h.h.Stop(); err != nil {
			t.Error(err)
		}
	})
	if err := a.sendBytes("10.44.0.9:9", 1); !errors.Is(err, syscall.EHOSTUNREACH) {
		t.Errorf("stopped: a container is told %v, not at once that there is no way", err)
	}
	check("stopped", true, false, false)

	h.apply()
	if err := h.ask("", "10.45.0.2:9", moment); err == nil {
		t.Error("Apply does not undo Stop")
	}
}

// If a LAN equals the range, the host keeps its route to the LAN, whatever the route's metric.
func TestRangeEqualToLANPreservesHostRoute(t *testing.T) {
	for _, metric := range []string{"0", "100"} { // the metrics of the kernel and of NetworkManager
		h := newTestHost(t)
		h.tunnel()
		lan := h.lan()
		lan.echo(9)
		h.sh("ip route del 192.0.2.0/24 dev lan0; ip route add 192.0.2.0/24 dev lan0 metric " + metric)
		h.c.MeshPrefixes = parsePrefixes("192.0.2.0/24")
		h.apply()
		h.reaches("192.0.2.2:9")
	}
}

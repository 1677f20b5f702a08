package host

import (
	"net"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

func TestMulticastLeavesGatewayReachable(t *testing.T) {
	h := newTestHost(t)
	h.c.DNS = append(h.c.DNS, netip.AddrPortFrom(BridgeAddr, 53))
	h.apply()
	h.sink(53)

	h.container("a", "10.32.0.1/12").in(func() {
		// The kernel caches routes for each CPU. This thread ends with the function.
		var allowed, one unix.CPUSet
		if err := unix.SchedGetaffinity(0, &allowed); err != nil {
			t.Error(err)
			return
		}
		for cpu := 0; one.Count() == 0; cpu++ {
			if allowed.IsSet(cpu) {
				one.Set(cpu)
			}
		}
		if err := unix.SchedSetaffinity(0, &one); err != nil {
			t.Error(err)
		}

		for _, to := range [][2]string{{"udp", "239.255.255.250:1900"}, {"tcp", "169.254.53.1:53"}} {
			conn, err := net.DialTimeout(to[0], to[1], patience)
			if err != nil {
				t.Error(err)
				return
			}
			conn.Write([]byte{0})
			conn.Close()
		}
	})
}

// Up to release 0.7.0, the route to the gateway has no metric. A route must exist after each step of a downgrade
// and of an upgrade, although the kernel takes a metric of 0 as a wildcard when it deletes.
func TestGatewayRouteIsReplacedWithoutGap(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	current := containerRoutes(containerLink, parsePrefixes("10.32.0.1/12"), nil, true)
	old := slices.Clone(current)
	old[0].metric = 0

	for _, c := range []struct {
		from, to []route
		want     string
	}{
		{current, old, "169.254.53.1 dev ethwe proto 87 scope link"},
		{old, current, "169.254.53.1 dev ethwe proto 87 scope link metric 1"},
	} {
		for _, step := range planRoutes(c.from, c.to) {
			var err error
			a.in(func() { err = applyRoutes(rtnl.Host, []routeChange{step}) })
			if err != nil {
				t.Fatal(err)
			}
			a.sh("ip route get 169.254.53.1; ip route get 10.32.0.2")
		}
		if got := strings.TrimSpace(a.sh("ip route show 169.254.53.1")); got != c.want {
			t.Errorf("got %q, want %q", got, c.want)
		}
	}
}

// The rules are those of gluetun's kill switch, which admits the networks that have a route without a next hop.
func TestKillSwitchAdmitsTheSubnet(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	vpn, neighbour := h.container("vpn", "10.32.0.1/12"), h.container("neighbour", "10.32.0.2/12")
	vpn.echo(9)
	neighbour.echo(9)
	vpn.sh(`iptables -P INPUT DROP; iptables -P OUTPUT DROP
		ip -4 route | grep -v ' via ' | while read -r net _ dev _; do
			iptables -A INPUT -i $dev -d $net -j ACCEPT; iptables -A OUTPUT -o $dev -d $net -j ACCEPT
		done`)
	neighbour.reaches("10.32.0.1:9")
	vpn.reaches("10.32.0.2:9")
}

// A container with NET_ADMIN can make the on-link route its only one, and can know its neighbour's MAC.
func TestOnLinkRouteCarriesNothing(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a, b := h.container("a", "10.32.0.1/12"), newSpace(t)
	mac := h.attach(b, "b", "10.32.0.2/12")
	b.echo(9)
	a.reaches("10.32.0.2:9")

	a.sh("ip route del 10.32.0.0/12 via 169.254.53.1")
	a.hasRoute("10.32.0.0/12 dev ethwe")
	a.misses("10.32.0.2:9")
	a.sh("ip neigh replace 10.32.0.2 dev ethwe lladdr " + mac)
	a.misses("10.32.0.2:9")
}

func TestVerifyAcceptsMissingOnLinkRoute(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	a.sh("ip route del 10.32.0.0/12 metric 4000000")
	h.in(func() {
		if err := h.h.Verify(h.port(a, "a", "10.32.0.1/12")); err != nil {
			t.Error(err)
		}
	})
}

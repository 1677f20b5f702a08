package host

import (
	"net/netip"
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/host/internal/nft"
)

// The packets of clients are tested with real tunnels in package integration.
func TestClientsAreAddedAndRemoved(t *testing.T) {
	h := newTestHost(t)
	h.tunnel()
	h.apply()
	h.container("a", "10.32.0.1/12")
	h.c.InactiveAddrs = []netip.Addr{netip.MustParseAddr("10.32.0.2")}
	h.apply()
	state := func() string { return h.sh("nft -s list table inet weft; ip rule; ip -4 route show table all") }
	before := state()

	h.c.Clients = Clients{Addrs: parsePrefixes("10.32.0.2/12", "10.33.4.2/22"), DNS: netip.MustParseAddr("10.32.0.3")}
	h.c.Clients.Expires = map[netip.Addr]time.Time{netip.MustParseAddr("10.32.0.2"): time.Now().Add(time.Hour)}
	h.apply()
	with := state()
	for _, want := range []string{"chain from-client", "iif weftwg lookup 88", "10.32.0.2 dev weftwg table 87 proto 87 scope link"} {
		if !strings.Contains(with, want) {
			t.Errorf("%q is missing in:\n%s", want, with)
		}
	}
	if strings.Contains(with, "blackhole") {
		t.Errorf("the client's address still has a blackhole route:\n%s", with)
	}

	written := func() (n uint32) {
		h.in(func() { n, _ = nft.Generation() })
		return n
	}
	n := written()
	h.apply()
	if written() != n {
		t.Error("unchanged rules were written again")
	}

	h.c.Clients = Clients{}
	h.apply()
	if state() != before {
		t.Errorf("after the last client:\n%s\nwant:\n%s", state(), before)
	}
}

// A client reaches its gateway's node address only from the default subnet, although that contains all others.
func TestClientsReachNodeOnlyInItsSubnet(t *testing.T) {
	t.Parallel()
	h, device := newTestHost(t), newTestHost(t)
	join(t, h.tunnel(), device.tunnel())
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.c.OwnedPrefixes, h.c.Clients.Addrs = parsePrefixes("10.32.1.0/24"), parsePrefixes("10.32.1.7/12", "10.33.4.2/22")
	h.apply()
	device.sh(`ip addr add 10.32.1.7 dev weftwg; ip addr add 10.33.4.2 dev weftwg
		ip link set weftwg up; ip route add default dev weftwg`)
	h.tellsSource()

	if got, err := device.sourceAt("10.32.1.7", "10.32.1.1:80", patience); got != "10.32.1.7" {
		t.Errorf("from the default subnet: the node saw %q (%v)", got, err)
	}
	if got, err := device.sourceAt("10.33.4.2", "10.32.1.1:80", moment); err == nil {
		t.Errorf("from another subnet: the node saw %q", got)
	}
}

func TestKernelCutsOffExpiredClient(t *testing.T) {
	t.Parallel()
	h, device := newTestHost(t), newTestHost(t)
	join(t, h.tunnel(), device.tunnel())
	h.c.Node = Node{Enabled: true, Addr: netip.MustParsePrefix("10.32.1.1/12")}
	h.c.OwnedPrefixes = parsePrefixes("10.32.1.0/24")
	h.c.Clients.Addrs = parsePrefixes("10.32.1.7/12", "10.32.1.8/12", "10.32.1.9/12")
	h.c.Clients.Expires = map[netip.Addr]time.Time{
		netip.MustParseAddr("10.32.1.7"): time.Now(),
		netip.MustParseAddr("10.32.1.8"): time.Now().Add(time.Hour),
	}
	h.apply()
	device.sh(`for n in 7 8 9; do ip addr add 10.32.1.$n dev weftwg; done
		ip link set weftwg up; ip route add default dev weftwg`)
	h.tellsSource()
	device.tellsSource()

	for _, client := range []string{"10.32.1.8", "10.32.1.9"} {
		if got, err := device.sourceAt(client, "10.32.1.1:80", patience); got != client {
			t.Errorf("from %s, which has not expired: the node saw %q (%v)", client, got, err)
		}
	}

	// A lost reply would fail a connection too, so the counters must show that each direction is dropped by itself.
	_, _ = device.sourceAt("10.32.1.7", "10.32.1.1:80", moment)
	_, _ = h.sourceAt("10.32.1.1", "10.32.1.7:80", moment)
	rules := h.sh("nft list chain inet weft client-expiry")
	for _, direction := range []string{"saddr", "daddr"} {
		if !regexp.MustCompile(direction + ` 10\.32\.1\.7 .* packets [1-9].* drop`).MatchString(rules) {
			t.Errorf("no packet was dropped by its %s:\n%s", direction, rules)
		}
	}
}

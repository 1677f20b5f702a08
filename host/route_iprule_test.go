package host

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// Other programs' policy rules must not disconnect hosts or containers. systemd-networkd removes all foreign rules when
// it starts, and a VPN may put its default route ahead of the main table.
func TestForeignIPRulesDoNotBreakConnectivity(t *testing.T) {
	h, h2 := newTestHost(t), newTestHost(t)
	h2.c.Control = netip.MustParseAddr("fd57:4e1f:aa01:2::2")
	join(t, h.tunnel(), h2.tunnel())
	h.apply()
	h2.apply()
	a, b := h.container("a", "10.32.0.1/12"), h2.container("b", "10.44.0.9/12")
	a.echo(9)
	b.echo(9)
	h2.echo(6796)

	h.sh(`ip tuntap add dev tun7 mode tun; ip link set tun7 up; ip addr add 192.0.2.7/32 dev tun7; ip addr add fd07::7/128 dev tun7
for v in -4 -6; do ip $v route add default dev tun7 table 52; ip $v rule add pref 5270 lookup 52; done`)
	a.reaches("10.44.0.9:9")
	b.reaches("10.32.0.1:9")
	h.reaches("[fd57:4e1f:aa01:2::2]:7946")

	h.sh("for v in -4 -6; do for pref in $(ip $v rule | grep -v 'lookup \\(local\\|main\\|default\\)' | cut -d: -f1); do ip $v rule del pref $pref; done; done")
	if rules := h.sh("ip rule; ip -6 rule"); strings.Contains(rules, "87") {
		t.Fatalf("rules are left:\n%s", rules)
	}
	a.reaches("10.44.0.9:9")
	b.reaches("10.32.0.1:9")
	h.reaches("[fd57:4e1f:aa01:2::2]:7946")
}

// wg-quick adds its rules without a priority, so the kernel puts each before all others, also before weft's.
func TestRulesStayAheadOfLaterVPN(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	h.tunnel()
	h.apply()

	for _, ip := range []string{"ip -4", "ip -6"} {
		before := h.sh(ip + " rule")
		h.sh(ip + " rule add not fwmark 51820 table 51820")
		h.apply() // the router may react between the two
		h.sh(ip + " rule add table main suppress_prefixlength 0")
		h.apply()
		rules := h.sh(ip + " rule")
		weft, suppress := strings.LastIndex(rules, "proto 87"), strings.Index(rules, "suppress")
		if weft > suppress || suppress > strings.Index(rules, "51820") ||
			strings.Count(rules, "proto 87") != strings.Count(before, "proto 87") {
			t.Errorf("%s rule: want weft's rules, then the VPN's second, then its first:\n%s", ip, rules)
		}

		h.sh(ip + " rule del table 51820; " + ip + " rule del table main suppress_prefixlength 0")
		h.apply()
		if h.sh(ip+" rule") != before {
			t.Errorf("%s rule after the VPN has stopped:\n%s\nwant:\n%s", ip, h.sh(ip+" rule"), before)
		}
	}
}

// Such a kernel puts the routes of all tables into the main table, where it rejects the second of two duplicates.
func TestKernelWithoutPolicyRouting(t *testing.T) {
	h := newTestHost(t)
	h.in(func() {
		if rules, err := rtnl.ListRules(netlink.FAMILY_V4, unix.AF_PACKET); len(rules) > 0 || err != nil {
			t.Errorf("of a family without rules: %v, %v", rules, err)
		}
	})

	h.sh("for v in -4 -6; do ip $v rule flush; ip $v rule del pref 0; done") // as if there were none
	h.tunnel()
	h.apply()
	h.container("a", "10.32.0.1/12")
	h.hasRoute("10.32.0.0/12 dev weftwg")
	h.hasRoute("10.32.0.1 dev weft")
	if other := h.sh("ip rule; ip -6 rule; ip route show table all | grep 'table 8[78]' || true"); other != "" {
		t.Errorf("beside the main table:\n%s", other)
	}

	h.in(func() {
		if err := h.h.Stop(); err != nil {
			t.Errorf("Stop: %v", err)
		}
		if err := h.h.Remove(); err != nil {
			t.Errorf("Remove: %v", err)
		}
	})
	h.lacksRoute("10.32.0.0/12")
}

func TestStopKeepsMeshUnreachable(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		enable func(*testHost)
		kept   bool
	}{
		"ordinary": {func(*testHost) {}, false},
		"exposed":  {func(h *testHost) { h.expose(false, "10.32.0.30/12") }, true},
		"node":     {func(h *testHost) { h.c.Node.Enabled = true }, true},
		"hidden again": {func(h *testHost) {
			h.expose(false, "10.32.0.30/12")
			h.must(h.h.Hide)
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.lan()
			h.tunnel()
			h.apply()
			c.enable(h)
			h.apply()

			check := func(when string, want bool) {
				t.Helper()
				var reported bool
				h.in(func() { reported = HasUnreachableRoutes() })
				if route, err := h.try("ip", "route", "get", "10.40.0.1"); (err != nil) != want || reported != want {
					t.Errorf("%s: the route is %q and HasUnreachableRoutes = %v, want %v", when, route, reported, want)
				}
			}
			// Each stop runs in a new process, as it does without a router.
			for _, when := range []string{"after a stop", "after a second stop"} {
				h.restart()
				h.must(h.h.Stop)
				check(when, c.kept)
			}
			h.mustRemove()
			check("after a reset", false)
		})
	}
}

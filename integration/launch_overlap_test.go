package integration

import (
	"net/netip"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A host whose private network overlaps the mesh's range refuses to create or join a mesh, and is left unchanged.
// With --allow-overlap, its programs can still use the private network, and weft reports the overlap for as long as
// it exists.
func TestOverlap(t *testing.T) {
	netlab.Require(t, "busybox", "nft")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2", "neighbour")
	member, overlapping, neighbour := hs[0], hs[1], hs[2]
	sh := func(h *netlab.Host, script string) string {
		t.Helper()
		out, stderr, err := h.Run("sh", "-ec", script)
		if err != nil {
			t.Fatalf("%s: %s: %v\n%s", h.Name(), script, err, stderr)
		}
		return out
	}

	sh(overlapping, "ip addr add 10.40.0.2/20 dev eth0")
	sh(neighbour, "ip addr add 10.40.0.3/20 dev eth0")
	launchMesh(t, hs[:1])
	b := attachWorkload(t, member, "b")
	private := func(when string) {
		t.Helper()
		for from, to := range map[*netlab.Host]string{overlapping: "10.40.0.3", neighbour: "10.40.0.2"} {
			if out, _, err := from.Run("busybox", "ping", "-c", "1", "-W", stretchedSeconds(2), to); err != nil {
				t.Errorf("%s: %s does not reach %s\n%s", when, from.Name(), to, out)
			}
		}
	}

	// The launch is refused, and changes nothing.
	network := func() string {
		return sh(overlapping, "ip -o link; ip addr; ip rule; ip route show table all; nft list ruleset")
	}
	before := network()
	token := do(t, member, "token")
	if err := overlapping.WriteFile("/run/token", []byte(token), 0o600); err != nil {
		t.Fatal(err)
	}
	joining := []string{"launch", "--token-file", "/run/token", member.Addr().String()}
	overlap := []string{"10.32.0.0/12", "10.40.0.0/20 on eth0", "--allow-overlap", "10.64.0.0/12"}
	for _, args := range [][]string{{"launch"}, {"launch", "--ipalloc-range", "10.32.0.0/12"}, joining} {
		refused(t, overlapping, args, overlap...)
		nothingRuns(t, overlapping)
		if now := network(); now != before {
			t.Fatalf("weft %s was refused, but changed the network configuration to\n%s\nfrom\n%s", strings.Join(args, " "), now, before)
		}
	}
	lan := netip.PrefixFrom(member.Addr(), 24).Masked().String()
	refused(t, overlapping, []string{"launch", "--ipalloc-range", lan}, lan, "eth0", "--allow-overlap")
	if r, err := reportOf(member); err != nil || len(r.Router.Peers) != 1 {
		t.Errorf("the member lists the refused host as a peer: %+v, %v", r.Router.Peers, err)
	}

	// With --allow-overlap, both the mesh and the private network work.
	do(t, overlapping, append(joining, "--allow-overlap")...)
	waitPeers(t, member, overlapping)
	a := attachWorkload(t, overlapping, "a")
	crosses(t, a, b, 10*time.Second)
	private("a member")
	says(t, overlapping, 5*time.Second, []string{"status"}, "10.40.0.0/20 on eth0")

	// A VPN connects and disconnects, first with a more specific route and then with a higher-priority rule.
	sh(overlapping, "ip tuntap add dev tun7 mode tun; ip link set tun7 up; ip addr add 192.0.2.1/24 dev tun7")
	for _, vpn := range []string{"route add 10.32.0.0/13 dev tun7", "route add 10.0.0.0/8 dev tun7 table 52; ip rule add pref 5270 lookup 52"} {
		sh(overlapping, "ip "+vpn)
		if out := do(t, overlapping, "status"); !strings.Contains(out, "on tun7") {
			t.Errorf("after ip %s weft status does not name tun7:\n%s", vpn, out)
		}
		a.losesNoPing(t, b.addr, 1)
		b.losesNoPing(t, a.addr, 1)
		resolves(t, overlapping, 5*time.Second, "b.weft.local", b.addr)
		sh(overlapping, "ip "+strings.ReplaceAll(vpn, " add ", " del "))
		if out := do(t, overlapping, "status"); strings.Contains(out, "tun7") {
			t.Errorf("weft status still names tun7:\n%s", out)
		}
	}

	// After a stop, all of the host's routes work again, including those that are less specific than the range. Its
	// containers cannot reach anything.
	sh(overlapping, "ip route add 10.0.0.0/8 via 10.40.0.3")
	sh(neighbour, "ip addr add 10.33.0.3/32 dev lo")
	beyond := func() error {
		_, _, err := overlapping.Run("busybox", "ping", "-c", "1", "-W", "1", "10.33.0.3")
		return err
	}
	if beyond() == nil {
		t.Error("the host reaches a mesh address over another route, so the check below would prove nothing")
	}
	says(t, overlapping, 5*time.Second, []string{"status"}, "10.0.0.0/8 on eth0", "until `weft stop`")

	do(t, overlapping, "stop")
	private("stopped")
	if err := beyond(); err != nil {
		t.Errorf("after a stop, the host's route to 10.0.0.0/8 does not work: %v", err)
	}
	for _, to := range []string{b.addr, "10.33.0.3", "10.40.0.3"} {
		if _, _, err := a.Run("busybox", "ping", "-c", "1", "-W", "1", to); err == nil {
			t.Errorf("after a stop, the host's container reaches %s", to)
		}
	}

	// An existing member starts despite the overlap, even without the flag.
	do(t, overlapping, "launch", "--allow-overlap=false")
	says(t, overlapping, 5*time.Second, []string{"status"}, "10.40.0.0/20 on eth0")
	crosses(t, a, b, 20*time.Second)
}

package host

import (
	"net/netip"
	"strings"
	"testing"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"

	"weft/dev/testenv"
	"weft/host/internal/nft"
)

func addresses(s ...string) (out []netip.Addr) {
	for _, a := range s {
		out = append(out, netip.MustParseAddr(a))
	}
	return out
}

// withAndWithoutBridgeNetfilter runs a test with bridge-nf-call-iptables off and on.
func withAndWithoutBridgeNetfilter(t *testing.T, test func(t *testing.T, h *testHost)) {
	for _, value := range []string{"0", "1"} {
		t.Run("bridge-nf-call-iptables="+value, func(t *testing.T) {
			t.Parallel()
			h := newTestHost(t)
			h.apply()
			const path = "/proc/sys/net/bridge/bridge-nf-call-iptables"
			if _, err := h.try("sh", "-c", "echo "+value+" >"+path); err != nil && value == "1" {
				withoutBridgeNetfilter(t, err)
			}
			test(t, h)
		})
	}
}

func (h *testHost) hairpin(key string) bool {
	return strings.Contains(h.run("ip", "-d", "link", "show", VethName(key)), "hairpin on")
}

// Another program, such as kube-proxy, translates an address to containers on the same bridge.
func TestTranslationOnOneBridge(t *testing.T) {
	withAndWithoutBridgeNetfilter(t, func(t *testing.T, h *testHost) {
		h.c.Tracked = addresses("10.32.0.2", "10.33.0.1", "10.32.9.1", "10.32.9.2") // before the containers are attached
		client, server := h.container("client", "10.32.0.1/16"), h.container("server", "10.32.0.2/16")
		apart := h.container("apart", "10.33.0.1/16")
		for _, s := range []*space{client, server, apart} {
			s.echo(7)
		}
		h.run("nft", `table ip other {
			chain pre {
				type nat hook prerouting priority dstnat
				ip daddr 10.32.9.1 dnat to 10.32.0.2; ip daddr 10.32.9.2 dnat to 10.33.0.1
			}
			chain post { type nat hook postrouting priority srcnat; ip saddr 10.32.0.2 ip daddr 10.32.0.2 snat to 169.254.53.1; }
		}`)

		for _, all := range []bool{false, true} {
			h.c.Node.Enabled = all
			h.apply()
			client.reaches("10.32.9.1:7")
			server.reaches("10.32.9.1:7")
			client.misses("10.32.9.2:7")
			if !h.hairpin("server") || h.hairpin("client") != all {
				t.Errorf("all tracked: %t; hairpin of server: %t, of client: %t", all, h.hairpin("server"), h.hairpin("client"))
			}
		}

		atServer, atClient := server.listen("239.1.1.1:9"), client.listen("239.1.1.1:9")
		server.sh("sysctl -qw net.ipv4.conf.ethwe.accept_local=1 net.ipv4.conf.ethwe.rp_filter=0 net.ipv4.conf.all.rp_filter=0")
		server.sendToGroup("239.1.1.1:9")
		if !atClient(patience) || !atServer(patience) || atServer(moment) {
			t.Error("multicast must reach the other container, and its sender only by the local loopback")
		}

		// A frame for another container's MAC must not bypass the subnet check.
		atApart := apart.listen(":9")
		client.sh("ip route add 10.33.0.1 dev ethwe; ip neigh add 10.33.0.1 dev ethwe lladdr " +
			containerMAC(VethName("apart")).String())
		client.send("", "10.33.0.1:9")
		if atApart(moment) {
			t.Error("a unicast frame was bridged to another subnet")
		}

		// A restarted router finds the ports in hairpin mode.
		h.h = New(h.h.log)
		h.c.Tracked, h.c.Node.Enabled = nil, false
		h.apply()
		client.reaches("10.32.0.2:7")
		if rules := h.run("nft", "list", "ruleset"); strings.Contains(rules, setTracked) || h.hairpin("server") {
			t.Errorf("tracking has left traces; hairpin: %t\n%s", h.hairpin("server"), rules)
		}
	})
}

func TestOnlyTrackedAddressesUseConntrack(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	h.c.Tracked = addresses("10.32.0.9")
	a := h.container("a", "10.32.0.1/16")
	h.container("b", "10.32.0.2/16").echo(7)
	count := func() string { return strings.TrimSpace(h.run("cat", "/proc/sys/net/netfilter/nf_conntrack_count")) }

	a.reaches("10.32.0.2:7")
	if n := count(); n != "0" {
		t.Errorf("%s conntrack entries for untracked containers", n)
	}

	// The incremental path, which Apply takes while Watch runs.
	was := h.c
	h.h.cache.config = &was
	h.in(func() { h.h.cache.nftGeneration, _ = nft.Generation() })
	h.c.Tracked = addresses("10.32.0.2")
	h.in(func() {
		if done, err := h.h.applyIncrementally(h.c); !done || err != nil {
			t.Errorf("applyIncrementally = %t, %v; want an incremental update", done, err)
		}
	})
	a.reaches("10.32.0.2:7")
	if n := count(); n != "1" || !h.hairpin("b") {
		t.Errorf("%s conntrack entries for one tracked flow; hairpin: %t", n, h.hairpin("b"))
	}
}

// One prefix is matched by a mask, and several by a set.
func TestMeshTrafficBypassesConntrack(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	a := h.container("a", "10.32.0.1/12")
	h.container("b", "10.47.255.254/12").echo(7)
	count := func() string { return strings.TrimSpace(h.run("cat", "/proc/sys/net/netfilter/nf_conntrack_count")) }
	a.reaches("10.47.255.254:7")

	h.c.MeshPrefixes = parsePrefixes("10.32.0.0/12", "10.60.0.0/24")
	c := h.container("c", "10.60.0.1/24")
	h.container("d", "10.60.0.2/24").echo(7)
	a.reaches("10.47.255.254:7")
	c.reaches("10.60.0.2:7")
	if n := count(); n != "0" {
		t.Errorf("%s conntrack entries for mesh traffic", n)
	}

	h.c.MeshPrefixes, h.c.Containers = h.c.MeshPrefixes[:1], h.c.Containers[:2]
	h.apply()
	a.run("ping", "-c1", "-W10", BridgeAddr.String())
	if n := count(); n != "1" {
		t.Errorf("%s conntrack entries for a ping to the host", n)
	}
}

func TestExtraTable(t *testing.T) {
	h := newTestHost(t)
	empty := nft.Table{Family: nftables.TableFamilyINet, Suffix: "owned-extra"}
	small := empty
	small.Chains = []nft.Chain{{
		Name: "post",
		NAT:  true,
		Hook: nftables.ChainHookPostrouting,
		Rules: []nft.Rule{
			nft.NewRule("", nft.Translated(), nft.IsReply(), nft.NATTo(expr.NATTypeSourceNAT, BridgeAddr)), nft.NewRule("", nft.L4Proto("tcp"), nft.Masquerade),
		},
	}}
	large := empty
	large.Sets = []nft.Set{nft.AddrSet("some", addresses("10.32.0.1"))}
	large.Chains = []nft.Chain{
		{Name: "post", NAT: true, Hook: nftables.ChainHookPostrouting, Rules: []nft.Rule{nft.NewRule("", nft.Jump("more"))}},
		{Name: "more", Rules: []nft.Rule{nft.NewRule("", nft.AddrIn(nft.Saddr, "some"), nft.Return)}},
	}

	for i, want := range []nft.Table{small, large, small, empty, large} {
		h.in(func() {
			for _, differs := range []bool{true, false} {
				conn := nft.NewConn()
				have, err := want.Read(conn)
				if changed, werr := want.Write(conn, have); changed != differs || err != nil || werr != nil {
					t.Errorf("step %d: changed %t, want %t: %v, %v", i, changed, differs, err, werr)
				}
			}
		})
		if exists := strings.Contains(h.run("nft", "list", "tables"), "weft-owned-extra"); exists != (want.Chains != nil) {
			t.Errorf("step %d: the table exists: %t", i, exists)
		}
	}

	h.in(func() {
		if err := h.h.Remove(); err != nil {
			t.Error(err)
		}
	})
	if left := h.run("nft", "list", "tables"); left != "" {
		t.Errorf("Remove has left %s", left)
	}
}

// withoutBridgeNetfilter skips a test that could not enable br_netfilter, or fails it in CI.
func withoutBridgeNetfilter(t *testing.T, err error) {
	t.Helper()
	testenv.Missing(t, "the kernel module br_netfilter: "+err.Error())
}

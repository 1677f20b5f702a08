package doctor

import (
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/api/report"
)

// oneFinding checks that there is exactly one finding, with these words; an empty check means none.
func oneFinding(t *testing.T, all []Result, check, text, try string) {
	t.Helper()
	rs := slices.DeleteFunc(slices.Clone(all), func(r Result) bool { return r.OK })
	if check == "" && len(rs) == 0 && strings.Contains(Render(all), text) {
		return
	}
	if len(rs) != 1 {
		t.Errorf("want one finding of the check %q, with %q; found\n%s", check, text, Render(all))
		return
	}
	if rs[0].Check != check {
		t.Errorf("Check = %v, want %v", rs[0].Check, check)
	}
	if !strings.Contains(rs[0].Text, text) {
		t.Errorf("Text = %q, want it to contain %q", rs[0].Text, text)
	}
	if !strings.Contains(rs[0].Try, try) {
		t.Errorf("Try = %q, want it to contain %q", rs[0].Try, try)
	}
}

func TestContainers(t *testing.T) {
	probes := func(outcomes ...ProbeOutcome) func(*Container) {
		return func(c *Container) {
			for _, o := range outcomes {
				c.Outbound = append(c.Outbound, Probe{Name: "db", Address: "10.32.0.2", Outcome: o})
			}
		}
	}

	for _, tt := range []struct {
		change           func(*Container)
		check, text, try string
	}{
		{func(c *Container) { c.Owner = "vpn" }, "", "namespace of vpn", ""},
		{func(c *Container) { c.Starting, c.NoInterface = true, true }, "", "is starting", ""},
		{func(c *Container) { c.Problem, c.Try = "is not running", "docker start web" }, "container", "web is not", "docker start web"},
		{func(c *Container) { c.State = StateUnhealthy }, "container", "health check", "docker inspect"},
		{func(c *Container) { c.State, c.Owner = StateUnhealthy, "vpn" }, "container", "vpn fails", "docker inspect"},
		{func(c *Container) { c.State, c.Owner = StatePaused, "vpn" }, "container", "web is paused", "docker unpause web"},
		{func(c *Container) { c.NoInterface, c.Owner = true, "vpn" }, "interface", "no mesh interface", "weft attach vpn"},
		{func(c *Container) { c.Missing = c.Addresses }, "interface", "mesh0 lacks 10.32.0.1", "weft attach web"},
		{func(c *Container) { c.Down = true }, "interface", "is down", "weft attach web"},
		{func(c *Container) { c.Misrouted, c.MisroutedVia = "10.40.0.1", "eth1" }, "interface", "routed through eth1", "docker network inspect"},
		{func(c *Container) { c.Lookup = "9.9.9.9 does not know it" }, "names", "9.9.9.9", "$(weft dns-args)"},
		{func(c *Container) { c.Lookup, c.Rewritten = "no", true }, "names", "cannot resolve", "/etc/resolv.conf"},
		{func(c *Container) { c.Stalls = "192.0.2.53" }, "names", "waits for 192.0.2.53", "list 127.0.0.11 first"},
		{probes(ProbeNotSent, ProbeUnanswered, ProbeAnswered), "", "it reaches db", ""},
		{probes(ProbeNotSent), "connect", "blocks its connections", "nsenter -n -t"},
		{probes(ProbeReplyDropped), "connect", "drops the replies", "allow traffic on mesh0"},
		{probes(ProbeUnanswered), "connect", "db (10.32.0.2) does not reply", "weft doctor 10.32.0.2"},
		{func(c *Container) { c.Outbound = []Probe{{Outcome: ProbeUnanswered}} }, "", "no other container", ""},
		{func(c *Container) { c.Untested = "denied" }, "connect", "denied", "NET_RAW"},
		{func(c *Container) { c.Filtered = []string{"81"} }, "", "not reachable from the mesh: 81", ""},
		{func(c *Container) { c.Ports, c.Filtered = nil, c.Ports }, "ports", "a firewall in the container", "nft list ruleset"},
		{func(c *Container) { c.Ports, c.Refused = nil, c.Ports }, "ports", "IPv6 only", "0.0.0.0"},
		{func(c *Container) { c.Ports, c.Elsewhere = nil, []string{"127.0.0.1:80"} }, "ports", "only on 127.0.0.1:80", "0.0.0.0"},
		{func(c *Container) { c.Ports, c.Elsewhere = nil, []string{"127.0.0.1:80", "172.18.0.2:5060"} }, "ports", "172.18.0.2:5060", "interface mesh0 or the mesh address 10.32.0.1"},
	} {
		web := Container{
			Name:      "web",
			Interface: "mesh0",
			Addresses: []string{"10.32.0.1"},
			FQDN:      "web.weft.local.",
			Server:    "127.0.0.11",
			Ports:     []string{"80"},
		}
		tt.change(&web)
		oneFinding(t, ExamineContainer(web), tt.check, tt.text, tt.try)
	}
}

func TestDockerNetworks(t *testing.T) {
	addr := netip.MustParseAddr("10.32.0.1")
	subnet := netip.MustParsePrefix("172.18.0.0/16")
	mismatch := func(kind MismatchKind, aliases ...string) Networks {
		return Networks{Mismatches: []Mismatch{{Kind: kind, Container: "web", Network: "app", Addr: addr, Aliases: aliases}}}
	}

	for _, tt := range []struct {
		n                Networks
		check, text, try string
	}{
		{Networks{Compared: true, Endpoints: 3}, "", "agree on all endpoints (3)", ""},
		{Networks{Error: "timeout"}, "networks", "timeout", "docker ps"},
		{Networks{Missing: "weft"}, "networks", "no network named weft", "weft logs"},
		{Networks{Missing: "weft", TakenBy: "bridge"}, "networks", "bridge driver", "docker network rm weft"},
		{mismatch(NoInterface), "networks", "no mesh interface", "docker restart web"},
		{mismatch(NoAddress), "networks", "lacks that address", "docker restart web"},
		{mismatch(NoEndpoint), "networks", "does not list it", "weft detach ip:10.32.0.1/32 web"},
		{mismatch(NetworkRemoved), "networks", "was removed", "as you did before, then reconnect the container, which drops any --link, --ip6 and --gw-priority: docker network disconnect"},
		{mismatch(NetworkReplaced, "db", "it's; x"), "networks", "web cannot start",
			`docker network disconnect app web && docker network connect --ip 10.32.0.1 --alias db --alias 'it'\''s; x' app web`},
		{Networks{Mismatches: []Mismatch{{Kind: NetworkReplaced, Container: "web", Network: "app", Addr: addr, AddrLost: true}}},
			"networks", "web cannot start", "drops its static IP 10.32.0.1 (outside the new subnet), and any --link, --ip6 and --gw-priority: " +
				"docker network disconnect app web && docker network connect app web"},
		{Networks{Egress: Egress{Subnet: subnet, MTU: 1500, ConfiguredMTU: 9000}}, "", "MTU 1500", ""},
		{Networks{Egress: Egress{Subnet: subnet, MTU: 1500, ConfiguredMTU: 1400}}, "egress", "configured for 1400", "mtu=1400"},
		{Networks{Egress: Egress{Subnet: subnet, NoNAT: true}}, "egress", "no NAT rule", "-s 172.18.0.0/16"},
		{Networks{Egress: Egress{Subnet: subnet, NoProxy: true}}, "", "userland-proxy=false", ""},
		{Networks{Egress: Egress{Subnet: subnet, MTU: 1500, ConfiguredMTU: 1400, Binding: addr}}, "egress", "1400", "ipv4=10.32.0.1"},
	} {
		f := healthy()
		f.Networks = tt.n
		oneFinding(t, Examine(f), tt.check, tt.text, tt.try)
	}

	f := healthy()
	f.Removed = []RemovedAddress{{"web", netip.PrefixFrom(addr, 12)}}
	oneFinding(t, Examine(f), "interface", "weft removed 10.32.0.1/12", "weft attach ip:10.32.0.1/12 web")

	f.Removed = slices.Repeat(f.Removed, maxListed+5)
	if rs := Examine(f); Problems(rs) != maxListed+1 || !strings.Contains(Render(rs), "5 more findings") {
		t.Errorf("too many findings:\n%s", Render(rs))
	}
}

func TestEgressAdvisesIPv6OnlyForHiddenClients(t *testing.T) {
	f := healthy()
	f.Networks.Egress = Egress{
		Subnet:       netip.MustParsePrefix("172.18.0.0/16"),
		ProposedIPv6: netip.MustParsePrefix("fd00:0:0:1::/64"),
	}
	if out := Render(Examine(f)); !strings.Contains(out, "over IPv4 only\n") || strings.Contains(out, "try:") {
		t.Errorf("on a healthy dual-stack host, want IPv4-only egress without advice, got:\n%s", out)
	}

	addNotices(&f.Report.Router, report.NoticeIPv6ClientsHidden, "publish on IPv4 only", "mail hides its clients")
	rs := Examine(f)
	oneFinding(t, rs, "mesh", "mail hides its clients", "publish on IPv4 only")
	if out, want := Render(rs), "--ipv6 --subnet fd00:0:0:1::/64"; !strings.Contains(out, want) {
		t.Errorf("with hidden clients, want a command with %q, got:\n%s", want, out)
	}
}

func TestPortsMentionAccessRules(t *testing.T) {
	for _, guarded := range []bool{false, true} {
		r := Container{Ports: []string{"80"}, Guarded: guarded}.checkListeners()
		if !r.OK || strings.Contains(r.Text, "access rules") != guarded {
			t.Errorf("guarded %v: result = %+v, want OK, mentioning access rules only if guarded", guarded, r)
		}
	}
}

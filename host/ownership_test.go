package host

import (
	"errors"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"testing"
)

func (h *testHost) mustRemove() {
	h.t.Helper()
	h.in(func() {
		if err := h.h.Remove(); err != nil {
			h.t.Errorf("Remove: %v", err)
		}
	})
}

// releasedRules has each form of rule that a release has written, under the first release that wrote it. A leading 6
// stands for ip6tables, and the last word is the target.
var releasedRules = map[string][]string{
	"0.1.0": {
		"FORWARD -i weft -o weft ACCEPT",
		"FORWARD -i weft -o weftwg ACCEPT",
		"FORWARD -i weftwg -o weft ACCEPT",
		"INPUT -d 169.254.53.1/32 -i weft -p icmp ACCEPT",
		"INPUT -d 169.254.53.1/32 -i weft -p udp -m udp --dport 53 ACCEPT",
		"INPUT -d 172.17.0.1/32 -i docker0 -p tcp -m tcp --dport 5353 ACCEPT",
		"INPUT -d 172.17.0.1/32 -i weft -p tcp -m tcp --dport 5353 ACCEPT",
		"OUTPUT -s 169.254.53.1/32 -o weft -p tcp -m tcp --sport 53 ACCEPT",
		"OUTPUT -s 172.17.0.1/32 -o docker0 -p udp -m udp --sport 53 ACCEPT",
		"OUTPUT -s 172.17.0.1/32 -o weft -p udp -m udp --sport 53 ACCEPT",
		"6INPUT -d fd57:4e1f:aa01:2::1/128 -i weftwg ACCEPT",
	},
	"0.2.0": {
		"FORWARD -i wefthost ACCEPT",
		"FORWARD -o wefthost ACCEPT",
		"INPUT -d 169.254.53.1/32 -p udp -m udp --dport 53 ACCEPT",
		"OUTPUT -s 169.254.53.1/32 -p tcp -m tcp --sport 53 ACCEPT",
	},
	"0.3.0": {
		"FORWARD -i weft -m comment --comment 'after other rules' ACCEPT",
		"FORWARD -o weft ACCEPT",
		"FORWARD -i weftwg ACCEPT",
		"FORWARD -o weftwg ACCEPT",
		"FORWARD -i weftwg -o weftwg ACCEPT",
		"INPUT -d 169.254.53.1/32 -i weft -p tcp -m tcp --dport 8500 ACCEPT",
	},
	"0.4.0": {
		"FORWARD -i weft -o eth0 ACCEPT",
		"FORWARD -i eth0.7 -o weftwg ACCEPT",
		"6FORWARD -i weft -o weftwg ACCEPT",
	},
	"0.6.0": {
		"DOCKER-USER -i weft+ -o weft+ RETURN",
		"DOCKER-USER -i weftwg -o eth0 RETURN",
		"DOCKER-USER -i eth0 -o weft RETURN",
		"6DOCKER-USER -i weft+ -o weft+ RETURN",
		"6OUTPUT -s fd57:4e1f:aa01:2::1/128 -o weftwg ACCEPT",
	},
	"0.13.0": {"OUTPUT -d 169.254.53.3/32 -o wefthost ACCEPT"},
	"later":  {"INPUT -i weft -p sctp -m comment --comment weft-owned ACCEPT"},
}

// administratorsRules have the comment `weft` too.
var administratorsRules = []string{
	"INPUT -p udp -m udp --dport 6783 ACCEPT",
	"INPUT -s 192.168.48.12/32 -p tcp -m tcp --dport 6783 ACCEPT",
	"INPUT -d 192.168.48.11/32 -p tcp -m tcp --dport 6783 ACCEPT",
	"INPUT -d 192.168.48.11/32 -i eth0 -p tcp -m tcp --dport 6783 ACCEPT",
	"INPUT -i eth0 -p tcp -m tcp --dport 6783 DROP",
	"INPUT -i weft+ ACCEPT",
	"INPUT -i weft ACCEPT",
	"INPUT -d 169.254.53.1/32 -p tcp -m tcp --dport 53:54 ACCEPT",
	"INPUT -d 169.254.53.1/32 -p tcp -m tcp ! --dport 53 ACCEPT",
	"INPUT -d 169.254.53.0/24 -p udp -m udp --dport 53 ACCEPT",
	"OUTPUT -p udp -m udp --sport 6783 ACCEPT",
	"FORWARD -i weft+ -o weft+ ACCEPT",
	"FORWARD -i weft ! -o eth0 ACCEPT",
	"FORWARD -i weft -o eth+ ACCEPT",
	"FORWARD -d 192.168.1.0/24 -i weft -o eth0 ACCEPT",
	"FORWARD -i eth0 -o weft -m conntrack --ctstate ESTABLISHED ACCEPT",
	"FORWARD -i weft -o eth0 DROP",
	"DOCKER-USER -i weft+ -o eth0 RETURN",
	"DOCKER-USER -d 192.168.48.20/32 -i weft+ DROP",
	"DOCKER-USER -i weft -o eth0 ACCEPT",
	"6INPUT -p udp -m udp --dport 6783 ACCEPT",
	"6INPUT -i weftwg ACCEPT",
}

// addCommented appends rules with the comment `weft`.
func (h *testHost) addCommented(rules []string) {
	h.t.Helper()
	script := "iptables -N DOCKER-USER; ip6tables -N DOCKER-USER\n"
	for _, rule := range rules {
		program := "iptables"
		if rest, ok := strings.CutPrefix(rule, "6"); ok {
			program, rule = "ip6tables", rest
		}
		target := strings.LastIndex(rule, " ")
		script += program + " -A " + rule[:target] + " -m comment --comment weft -j" + rule[target:] + "\n"
	}
	h.sh(script)
}

// commentedRules lists the rules that have a comment.
func (h *testHost) commentedRules() []string {
	h.t.Helper()
	all := strings.Split(h.sh("iptables -S; ip6tables -S"), "\n")
	return slices.DeleteFunc(all, func(rule string) bool { return !strings.Contains(rule, "--comment") })
}

func TestRulesOfEveryReleaseAreRemoved(t *testing.T) {
	t.Parallel()
	for release, rules := range releasedRules {
		t.Run(release, func(t *testing.T) {
			h := newTestHost(t)
			h.addCommented(rules)
			h.mustRemove()
			if left := h.commentedRules(); len(left) > 0 {
				t.Errorf("Remove has left:\n%s", strings.Join(left, "\n"))
			}
		})
	}
}

func TestAdministratorsRulesStay(t *testing.T) {
	h := newTestHost(t)
	h.addCommented(administratorsRules)
	want := h.commentedRules()

	h.apply()
	h.sh("iptables-save | iptables-restore; ip6tables-save | ip6tables-restore")
	h.apply()
	h.mustRemove()

	if got := h.commentedRules(); !slices.Equal(got, want) {
		t.Errorf("the rules are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// A rule that weft writes but does not recognize would be added again by every Apply.
func TestEveryWrittenRuleIsRecognized(t *testing.T) {
	t.Parallel()
	for name, node := range map[string]bool{"host": false, "node": true} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.sh(`for p in iptables ip6tables; do
				$p -P INPUT DROP; $p -P FORWARD DROP; $p -P OUTPUT DROP; $p -N DOCKER-USER; $p -A DOCKER-USER -j DROP
			done`)
			h.enableIPv6()
			docker := netip.MustParseAddrPort("172.17.0.1:53")
			c := h.c
			c.DNS = append(c.DNS, docker)
			c.Node.Enabled, c.CatalogPort, c.exits.names = node, 8500, []string{"eth0"}
			c.Exposure = Exposure{Masquerade: true, DNS: true}
			c.Clients.Addrs = slices.Grow(c.Clients.Addrs, 1)[:1]

			h.in(func() {
				want := c.acceptRules(c.dnsListeners(map[netip.Addr]string{docker.Addr(): "docker0"}))
				if err := writeAccepts(h.h.log, want, node); err != nil {
					t.Error(err)
				}
			})
			if len(h.commentedRules()) == 0 {
				t.Fatal("no rule was written")
			}
			h.mustRemove()
			if left := h.commentedRules(); len(left) > 0 {
				t.Errorf("Remove has left:\n%s", strings.Join(left, "\n"))
			}
		})
	}
}

func TestOnlyOwnTablesAreDeleted(t *testing.T) {
	tables := map[string]bool{ // whether each is weft's
		"inet weft": true, "bridge weft": true, "inet weft-next": true, "bridge weft-next": true,
		"inet weft-check": true, "inet weft-services": true, "inet weft-services-next": true, "ip weft-resolver": true,
		"inet weft-policy": true, "bridge weft-policy": true, "bridge weft-policy-next": true, "inet weft-ports": true,
		"inet weft-timeouts": true, "ip6 weft-owned-later": true,
		"inet weft-allow": false, "inet weft-allow-next": false, "ip weft": false, "ip weft-ports": false,
		"ip weft-dns": false, "inet weft_nat": false,
	}
	h := newTestHost(t)
	h.apply()
	h.sh("nft 'add table " + strings.Join(slices.Collect(maps.Keys(tables)), "; add table ") + "'")
	h.apply()
	h.mustRemove()

	left := h.run("nft", "list", "tables")
	for table, own := range tables {
		if deleted := !strings.Contains(left, "table "+table+"\n"); deleted != own {
			t.Errorf("table %s was deleted: %t, want %t", table, deleted, own)
		}
	}
}

func TestOtherInterfaceNamedLikeTheBridgeStays(t *testing.T) {
	for name, kind := range map[string]string{"bridge": "bridge", "veth": "veth peer name other"} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			h.sh("ip link add weft up address 02:00:00:00:00:01 type " + kind + "; ip addr add 192.168.7.1/24 dev weft")
			if err := h.tryApply(); !errors.Is(err, errBridgeName) {
				t.Errorf("Apply returned %v, want %v", err, errBridgeName)
			}
			if tables := h.run("nft", "list", "tables"); tables != "" {
				t.Errorf("Apply has written rules that filter the interface: %s", tables)
			}

			h.mustRemove()
			if got, _ := h.try("ip", "addr", "show", "weft", "up"); !strings.Contains(got, "192.168.7.1/24") {
				t.Errorf("the interface is down or has lost its address: %s", got)
			}
		})
	}
}

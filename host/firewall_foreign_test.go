package host

import (
	"fmt"
	"strings"
	"testing"
)

// A firewall that may drop tunnel packets is reported until the command in its hint has been run.
func TestFirewallsThatBlockUDPAreReported(t *testing.T) {
	for name, test := range map[string]struct{ setup, what string }{
		"nftables, policy": {`nft 'add table inet site; add chain inet site in { type filter hook input priority 0; policy drop; }; add rule inet site in meta l4proto tcp accept'`,
			"chain in of table inet site (nftables)"},
		"nftables, a rule": {`nft 'add table ip my; add chain ip my in { type filter hook input priority 0; }; add rule ip my in iifname "eth0" udp dport 6783 drop'`,
			"chain in of table ip my (nftables)"},
		"iptables":               {"iptables -P INPUT DROP; iptables -A INPUT -p tcp --dport 22 -j ACCEPT", "chain INPUT of iptables"},
		"iptables, a rule":       {"iptables -A INPUT -p udp --dport 6783 -j REJECT", "chain INPUT of iptables"},
		"iptables, another port": {"iptables -A INPUT -p udp --dport 53 -j ACCEPT; iptables -A INPUT -j REJECT", "chain INPUT of iptables"},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestHost(t)
			closing := func() (out []Blocker) {
				t.Helper()
				var err error
				h.in(func() { out, err = h.h.UDPBlockers(6783) })
				if err != nil {
					t.Fatal(err)
				}
				return out
			}

			if got := closing(); len(got) > 0 {
				t.Fatalf("UDPBlockers without a firewall = %v, want none", got)
			}

			h.sh(test.setup)
			got := closing()
			if len(got) != 1 || got[0].What != test.what {
				t.Fatalf("UDPBlockers = %v, want only %v", got, test.what)
			}

			h.sh(got[0].Open)
			if again := closing(); len(again) > 0 {
				t.Errorf("after %s it still finds %v in\n%s", got[0].Open, again, strings.TrimSpace(h.run("nft", "list", "ruleset")))
			}
		})
	}
}

// The router listens on the same port for TCP and UDP, so a rule for TCP must neither open nor close the UDP port.
// A rule may name the port in a set or a range.
func TestOnlyUDPRulesDecideWhetherUDPIsBlocked(t *testing.T) {
	t.Parallel()
	h := newTestHost(t)
	nft := func(policy, rule string) string {
		return "nft 'add table inet site; add chain inet site in { type filter hook input priority 0; policy " +
			policy + "; }; add rule inet site in " + rule + "'"
	}
	const multiport = "-p udp -m multiport --dports "
	const inSubchain = "add set inet site open { type inet_service; elements = { 6783 }; }; " +
		"add rule inet site wan udp dport @open accept; add rule inet site in jump wan"

	for setup, blocked := range map[string]bool{
		nft("drop", "tcp dport 6783 accept"):                                      true,
		nft("drop", "ip protocol tcp th dport 6783 accept"):                       true,
		nft("drop", "udp dport 6783 accept"):                                      false,
		nft("drop", "ip protocol udp th dport 6783 accept"):                       false,
		nft("drop", "meta l4proto { tcp, udp } th dport 6783 accept"):             false,
		nft("accept", "tcp dport 6783 drop"):                                      false,
		nft("accept", "th dport 6783 drop"):                                       true,
		"iptables -P INPUT DROP; iptables -A INPUT -p tcp --dport 6783 -j ACCEPT": true,

		nft("drop", "udp dport { 53, 6783 } accept"):                                        false,
		nft("drop", "udp dport { 53, 6784 } accept"):                                        true,
		nft("drop", "tcp dport { 22, 6783 } accept"):                                        true,
		nft("drop", "udp dport 6780-6790 accept"):                                           false,
		nft("drop", "udp dport 6000-6782 accept"):                                           true,
		nft("drop", "udp dport > 1023 accept"):                                              false,
		nft("drop", "udp dport { 53, 6000-7000 } accept"):                                   false,
		nft("drop", "udp dport { 53, 6000-65535 } accept"):                                  false,
		nft("drop", "udp dport { 6000-6782, 6784-7000 } accept"):                            true,
		nft("drop", "udp dport 53 ip saddr { 26.127.0.1, 10.0.0.1 } accept"):                true,
		nft("drop", "udp dport vmap { 53 : drop, 6783 : accept }"):                          false,
		nft("accept", "udp dport vmap { 53 : accept, 6783 : drop }"):                        true,
		nft("drop", "meta l4proto . th dport { tcp . 22, udp . 6783 } accept"):              false,
		nft("drop", "meta l4proto . th dport { tcp . 6783, udp . 53 } accept"):              true,
		nft("drop", "ip saddr . udp dport { 10.0.0.0/8 . 6780-6790 } accept"):               false,
		nft("drop", "counter; add chain inet site wan; "+inSubchain):                        false,
		"iptables -P INPUT DROP; iptables -A INPUT -p udp --dport 6000:7000 -j ACCEPT":      false,
		"iptables -P INPUT DROP; iptables -A INPUT -p udp --sport 53 -j ACCEPT":             true,
		"iptables -P INPUT DROP; iptables -A INPUT " + multiport + "53,6780:6790 -j ACCEPT": false,
		"iptables -P INPUT DROP; iptables -A INPUT " + multiport + "53,6784:6790 -j ACCEPT": true,
	} {
		h.sh("nft flush ruleset; " + setup)
		var got []Blocker
		var err error
		h.in(func() { got, err = h.h.UDPBlockers(6783) })
		if err != nil || (len(got) > 0) != blocked {
			t.Errorf("after %s: found %v, %v; want blocked = %v", setup, got, err, blocked)
		}
	}
}

func TestClusterIPs(t *testing.T) {
	h := newTestHost(t)
	h.apply()
	expect := func(want, mode string) {
		t.Helper()
		h.in(func() {
			if got, err := h.h.ClusterIPs(); fmt.Sprint(got) != want || err != nil {
				t.Errorf("%s: got %v, %v; want %s", mode, got, err, want)
			}
		})
	}

	expect("[]", "no cluster")
	for _, iptables := range []string{"iptables-nft", "iptables-legacy"} {
		for _, args := range []string{
			"-N KUBE-SERVICES", "-N KUBE-SVC-NPX46M4PTMTKRN6Y", "-N KUBE-EXT-CVG3OEGEH7H5P3HQ", "-N KUBE-NODEPORTS",
			"-A KUBE-SERVICES -d 10.43.0.1/32 -p tcp -m comment --comment 'default/kubernetes:https cluster IP' " +
				"-m tcp --dport 443 -j KUBE-SVC-NPX46M4PTMTKRN6Y",
			"-A KUBE-SERVICES -d 10.32.0.9/32 -p tcp -m tcp --dport 443 -j KUBE-EXT-CVG3OEGEH7H5P3HQ",
			"-A KUBE-SERVICES -m addrtype --dst-type LOCAL -j KUBE-NODEPORTS",
		} {
			h.sh(iptables + " -t nat " + args)
		}
		expect("[10.43.0.1]", iptables)
		h.sh(iptables + " -t nat -F")
	}

	h.run("nft", "add table ip kube-proxy; add set ip kube-proxy cluster-ips { type ipv4_addr; elements = { 10.43.0.1 }; }")
	expect("[10.43.0.1]", "nftables")
}

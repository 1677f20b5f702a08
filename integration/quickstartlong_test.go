package integration

import (
	"regexp"
	"runtime"
	"testing"

	"weft/internal/dev/debianlab"
	"weft/internal/dev/testenv"
	"weft/internal/netlab"
)

// TestQuickStartInVM runs the quick start with host2 on Debian's own kernel, with udev and AppArmor.
func TestQuickStartInVM(t *testing.T) {
	testenv.Long(t)
	hs := hostAndVM(t)
	on(t, hs[1], "systemctl is-active systemd-udevd; docker info | grep apparmor")
	quickStart(t, hs)
	if r := on(t, hs[1], "weft report"); !regexp.MustCompile(`"Datapath": *"kernel"`).MatchString(r) {
		t.Errorf("the router does not use kernel WireGuard:\n%s", r)
	}
}

// hostAndVM boots host1 in namespaces, and host2 in a virtual machine.
func hostAndVM(t *testing.T) []*debianlab.Host {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	netlab.Require(t, "qemu-system-x86_64", "mke2fs", "ssh")
	const root = debianlab.Debian13Full
	lan := newDebianLAN(t, root)
	return []*debianlab.Host{
		bootDebian(t, lan, "host1", debianlab.Options{Root: root}),
		bootDebian(t, lan, "host2", debianlab.Options{Root: root, VM: true}),
	}
}

const enableNetworkManager = `systemctl disable --now systemd-networkd.socket systemd-networkd
	ip address flush dev eth0 scope global
	systemctl enable --now NetworkManager
	nmcli connection add type ethernet ifname eth0 con-name lan
	nmcli connection up lan`

const defaultDropRuleset = `flush ruleset
table inet filter {
	chain input {
		type filter hook input priority filter; policy drop;
		ct state established,related accept
		iifname lo accept
		meta l4proto { icmp, ipv6-icmp } accept
		tcp dport { 22, 6783 } accept
		udp dport { 68, 6783 } accept
	}
	chain forward {
		type filter hook forward priority filter; policy drop;
	}
}
`

// adviceLine matches a command that weft prints to open a firewall.
var adviceLine = regexp.MustCompile(`(?m)(?:^\s*|: )((?:firewall-cmd --|ufw allow |nft '|echo ['>]).*)$`)

// TestQuickStartBeside runs the quick start beside other software that manages the network. It opens the ports as
// docs/firewall.md says and follows the advice of `weft launch`, which must last through a reload and a reboot.
func TestQuickStartBeside(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	ports := section(t, "docs/firewall.md", "Ports to open")
	for name, software := range map[string]struct{ enable, reload string }{
		"ufw": {"ufw allow 22; ufw --force enable; " + quoted(t, ports, "(?m)^(ufw .*)"), "ufw reload"},
		"firewalld": {
			"systemctl enable --now firewalld; systemctl restart docker; " + quoted(t, ports, "(?m)^(firewall-cmd .*)"),
			"firewall-cmd --reload",
		},
		"nftables": {
			"echo '" + defaultDropRuleset + "' >/etc/nftables.conf; systemctl enable --now nftables; systemctl restart docker",
			"systemctl reload nftables; systemctl restart docker", // the flush deletes Docker's rules too
		},
		"NetworkManager": {
			enableNetworkManager,
			"systemctl restart NetworkManager; nm-online",
		},
	} {
		t.Run(name, func(t *testing.T) {
			hs := debianHosts(t, debianlab.Debian13Full, 2)
			for _, h := range hs {
				on(t, h, software.enable)
			}
			for _, step := range transcript(section(t, "README.md", "Quick start")) {
				step.command = "exec 2>&1; " + step.command
				for _, advice := range adviceLine.FindAllStringSubmatch(follow(t, hs, []transcriptStep{step})[0], -1) {
					t.Logf("%s# %s", hs[step.host].Name(), advice[1])
					on(t, hs[step.host], advice[1])
				}
			}
			on(t, hs[0], "docker update --restart always web")
			for _, h := range hs {
				on(t, h, software.reload)
			}
			on(t, hs[0], "docker start web")
			fetchesWeb(t, hs[1])
			reboot(t, hs...)
			fetchesWeb(t, hs[1])
			for _, h := range hs {
				passes(t, h, "weft doctor")
			}
		})
	}
}

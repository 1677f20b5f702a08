package integration

import (
	"regexp"
	"runtime"
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestQuickStartInVM runs the quick start with host2 on Debian's own kernel, with udev and AppArmor.
//
//weft:stage quick-start
func TestQuickStartInVM(t *testing.T) {
	testenv.Long(t)
	hs := hostAndVM(t, debianlab.Debian13Full)
	on(t, hs[1], "systemctl is-active systemd-udevd; docker info | grep apparmor")
	quickStart(t, hs)
	if r := on(t, hs[1], "weft report"); !regexp.MustCompile(`"Datapath": *"kernel"`).MatchString(r) {
		t.Errorf("the router does not use kernel WireGuard:\n%s", r)
	}
}

// hardeningProfile is a file for sysctl.d. udev applies its patterns to each new interface.
const hardeningProfile = `net.ipv4.conf.*.arp_ignore = 2
net.ipv4.conf.*.arp_filter = 1
net.ipv4.conf.*.drop_gratuitous_arp = 1
net.ipv4.conf.*.rp_filter = 1
net.ipv4.conf.*.shared_media = 0
net.ipv4.conf.*.accept_redirects = 0
net.ipv4.conf.*.send_redirects = 0
net.ipv6.conf.*.accept_redirects = 0
net.ipv4.icmp_echo_ignore_all = 1
net.ipv4.tcp_timestamps = 0
`

// TestQuickStartHardened runs the quick start under a hardening profile, with host2 on Debian 12's kernel and udev.
//
//weft:stage quick-start
func TestQuickStartHardened(t *testing.T) {
	testenv.Long(t)
	hs := hostAndVM(t, debianlab.Debian12VM)
	for _, h := range hs {
		on(t, h, "echo '"+hardeningProfile+"' >/etc/sysctl.d/90-hardening.conf; /lib/systemd/systemd-sysctl --prefix /net")
	}
	quickStart(t, hs)

	vm := hs[1]
	on(t, vm, "docker run -d --name client --restart always --network weft nginx; weft expose --dns --masquerade")
	reboot(t, vm)
	on(t, vm, "for link in all docker0; do grep -x 2 /proc/sys/net/ipv4/conf/$link/arp_ignore; done")
	passes(t, vm, "docker exec client wget -qO- http://web")

	// At boot, udev may reach the bridge before or after weft. This event repeats the worse order.
	on(t, vm, `client="nsenter --net --target $(docker inspect -f '{{.State.Pid}}' client)"
		web=$(weft dns-lookup web)
		udevadm trigger --action add --settle /sys/class/net/weft
		$client ip neigh flush all
		$client curl -sS $web`)

	// The namespace of the exposure has inherited the profile.
	on(t, vm, `ip neigh flush dev wefthost
		docker run --rm busybox wget -qO- "http://$(weft dns-lookup web)"
		curl -sS web.weft.internal`)

	// Debian 12's tools can load the rules that they have saved.
	on(t, vm, `set -o pipefail
		for family in inet bridge; do nft list table $family weft | unshare --net nft -f -; done
		iptables-save | unshare --net iptables-restore`)
	for _, h := range hs {
		passes(t, h, "weft doctor")
	}
}

// hostAndVM boots host1 in namespaces, and host2 in a virtual machine.
func hostAndVM(t *testing.T, root string) []*debianlab.Host {
	t.Helper()
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	netlab.Require(t, "qemu-system-x86_64", "mke2fs", "ssh")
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
//
//weft:stage quick-start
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

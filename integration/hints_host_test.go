package integration

import (
	"runtime"
	"strings"
	"testing"
	"time"

	"weft/dev/kernellab"
	"weft/dev/testenv"
	"weft/internal/netlab"
)

func TestHintsForOccupiedResources(t *testing.T) {
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	// The router looks for a foreign interface first, so only a race leads its device process to report one.
	sh(t, h, "ip link add weftwg type bridge")
	const device = "device --interface weftwg"
	runHint(t, h, hintFor(t, h, "weft "+device, "already exists", "ip link delete"))
	runHint(t, h, "weft launch --datapath userspace")

	// Without the lock file, the API socket is what reveals the first router.
	const second = "weft launch --state-dir /run/second --port 7783 --http-addr= --metrics-addr= --no-dns"
	sh(t, h, "rm /run/weft/weft.lock")
	hint := hintFor(t, h, second+" --foreground", "weft.sock: a router is already running", "weft stop")
	stop, _, _ := strings.Cut(hint, " stops it")
	runHint(t, h, stop+" && "+second)
}

//weft:stage hints
func TestHintForFullBridge(t *testing.T) {
	testenv.Long(t)
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	runHint(t, h, "weft launch && ip netns add first && ip netns add last && weft attach netns:/run/netns/first")
	customize(t, h)

	sh(t, h, `for i in $(seq $((1023 - $(ls /sys/class/net/weft/brif | wc -l)))); do
		echo link add port$i master weft type veth peer name end$i
	done | ip -batch -`)
	followHints(t, h, hintCase{
		name:    "attach",
		check:   "weft attach netns:/run/netns/last",
		problem: "1,023 containers",
		start:   "weft detach",
		fill:    []string{"detach", "detach netns:/run/netns/first"},
	})
}

func TestHintsForAccessRules(t *testing.T) {
	netlab.Require(t, "busybox")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	install(t, released(t, release030), h)
	runHint(t, h, "weft launch")
	attachWorkload(t, h, "api")
	db := attachWorkload(t, h, "db")
	if _, err := db.Start("httpd", "busybox", "httpd", "-f", "-p", "8080"); err != nil {
		t.Fatal(err)
	}
	do(t, h, "attach", "--allow", "api.weft:8080", db.container)

	const addAlias = "weft dns-add --cname api.weft.internal -h www.weft.local"
	runHint(t, h, addAlias)
	cache := attachWorkload(t, h, "cache")
	do(t, h, "attach", "--allow", "www:8080", cache.container)
	if _, err := cache.Start("httpd", "busybox", "httpd", "-f", "-p", "8080"); err != nil {
		t.Fatal(err)
	}

	upgrade(t, h)
	customize(t, h)
	followHints(t, h,
		hintCase{
			name:    "stored by release 0.3.0",
			check:   "weft status",
			problem: "stored by release 0.3.0",
			start:   "weft attach",
			fill:    []string{"RULES", "api.weft:8080"},
			fixed:   "weft status && weft doctor api db:8080",
		},
		hintCase{
			name:    "CNAME record of an earlier release",
			setup:   addAlias + " && ! weft doctor api cache:8080", // Repeating the command admits no new source.
			check:   "weft status",
			problem: "do not admit www",
			start:   "weft dns-remove",
			fixed:   "weft status && weft doctor api cache:8080",
		},
		hintCase{
			name:    "published port",
			setup:   "weft expose --publish 8081:db:8080",
			check:   "weft doctor",
			problem: "is denied by the access rules",
			start:   "weft attach",
			fill:    []string{"--allow", "--allow api.weft:8080,published:8080 " + db.container},
			fixed:   "weft doctor && timeout 5 busybox wget -O- http://127.0.0.1:8081 2>&1 | grep 404",
		},
	)

	t.Run("a new CNAME record into weft.internal", func(t *testing.T) {
		const flags = " --cname api.weft.internal -h new.weft.local"
		runHint(t, h, "weft dns-add"+flags+" && weft attach --allow new:8080 "+cache.container)
		runHint(t, h, "weft doctor api cache:8080")
		runHint(t, h, "weft services new")
		runHint(t, h, "weft dns-remove"+flags)
	})
}

// firewalldDir is where scripts/deps.sh unpacks Debian's firewalld.
const firewalldDir = "/var/cache/weft-test/firewalld"

// startFirewalld starts a host's own system bus and firewalld, with the default configuration and TCP 6783 open.
func startFirewalld(t *testing.T, h *netlab.Host) {
	t.Helper()
	const bus = `<busconfig><type>system</type><listen>unix:path=/run/dbus/system_bus_socket</listen>
<policy context="default"><allow own="*"/><allow send_destination="*"/><allow receive_sender="*"/></policy></busconfig>`
	sh(t, h, "mkdir -p /run/dbus /run/firewalld; cp -r "+firewalldDir+"/etc/firewalld /etc; echo '"+bus+"' >/run/dbus/conf")
	if _, err := h.Start("dbus", "dbus-daemon", "--nofork", "--config-file", "/run/dbus/conf"); err != nil {
		t.Fatal(err)
	}
	answers(t, h, "socket", "ls", "/run/dbus")

	if _, err := h.Start("firewalld", "bash", "-c", withFirewalld+"exec firewalld --nofork --nopid --log-target console "+
		"--log-file /run/firewalld/log --default-config "+firewalldDir+"/usr/lib/firewalld"); err != nil {
		t.Fatal(err)
	}
	answers(t, h, "^running$", "bash", "-c", withFirewalld+"firewall-cmd --state")
	runHint(t, h, withFirewalld+"firewall-cmd --permanent --add-port=6783/tcp && firewall-cmd --reload")
}

// withFirewalld makes a script find the unpacked programs.
const withFirewalld = "export PATH=" + firewalldDir + "/usr/bin:" + firewalldDir + "/usr/sbin:$PATH " +
	"PYTHONDONTWRITEBYTECODE=1 PYTHONPATH=" + firewalldDir + "/usr/lib/python3/dist-packages; "

//weft:stage hints
func TestHintsForFirewalld(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "busybox", "dbus-daemon", firewalldDir+"/usr/sbin/firewalld")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	for _, h := range hs {
		startFirewalld(t, h)
		// This port is not saved, so a reload would close it.
		runHint(t, h, withFirewalld+"firewall-cmd --add-port=8080/tcp")
	}
	// Hole punching would get through two stateful firewalls, so one host is also behind a symmetric NAT.
	sh(t, hs[1], `nft 'add table ip site; add chain ip site out { type nat hook postrouting priority 100; }
		add rule ip site out oifname eth0 meta l4proto udp masquerade fully-random'`)
	runHint(t, hs[0], "weft launch")
	customize(t, hs[0])
	// The joining host gets no addresses yet.
	runHint(t, hs[1], "weft launch "+do(t, hs[0], "token"))

	for _, h := range hs {
		runHint(t, h, withFirewalld+hintFor(t, h, "weft status", "dropped by firewalld", "firewall-cmd"))
		stopsReporting(t, h, "weft status", "dropped by firewalld")
	}

	const closed = "firewalld may drop packets to UDP port"
	runHint(t, hs[0], withFirewalld+hintFor(t, hs[0], "weft doctor", closed, "firewall-cmd"))
	stopsReporting(t, hs[0], "weft doctor", closed)
	runHint(t, hs[0], withFirewalld+"firewall-cmd --query-port=8080/tcp && firewall-cmd --permanent --query-port=6783/udp")

	waitPeers(t, hs...)
	a, _ := attachWorkload(t, hs[0], "a"), attachWorkload(t, hs[1], "b")
	eventually(t, 30*time.Second, "a reaches b by name", func() error { return a.ping("b", 1) })
}

// TestHintsInVM runs the hints that change the kernel or call systemd: see testdata/hints.
//
//weft:stage hints
func TestHintsInVM(t *testing.T) {
	testenv.Long(t)
	if runtime.GOARCH != "amd64" {
		t.Skip("the virtual machine requires x86-64")
	}
	const engine = "/var/cache/weft-test/engine/bin"
	netlab.Require(t, "qemu-system-x86_64", kernellab.Image, "busybox", "/lib/systemd/systemd", "current-docker", "containerd")
	t.Parallel()

	err := kernellab.Run(t.Context(), kernellab.Guest{
		Programs: []string{
			"/lib/systemd/systemd", "systemctl", "dash", "nft",
			netlab.DebianDockerDir + "/containerd", engine + "/dockerd", engine + "/runc",
		},
		Files: map[string]string{
			"/bin/sh":                          "/bin/dash",
			"/lib/systemd":                     "/lib/systemd",
			"/usr/bin/weft":                    weft,
			"/hints/weft.old":                  released(t, latestRelease),
			"/etc/systemd/system/weft.service": "../packaging/weft.service",
			"/hints":                           "testdata/hints",
		},
		Script: ". /hints/boot.sh\n",
		MiB:    2048,
		Output: t.Output(),
	})
	if err != nil {
		t.Fatal(err)
	}
}

package integration

import (
	"strings"
	"testing"

	"weft/dev/debianlab"
)

// TestPackageUpgrade upgrades two hosts from an earlier release's package while their containers exchange pings:
// from 0.4.0 on Debian 12, and from the latest release on Debian 13. There, testdata/systemd/tunnel.sh then follows the
// tunnel process of one host, up to a rollback.
//
//weft:stage variants
func TestPackageUpgrade(t *testing.T) {
	eachDebian(t, func(t *testing.T, root string) {
		previous := latestRelease
		afterInstall := "true"
		beforeUpgrade := "true"
		if root == debianlab.Debian12 {
			// That release's unit needs a drop-in, which must be gone when the new router starts.
			notes := section(t, "docs/upgrading.md", "From 0.4.0 or earlier")
			previous = release040
			afterInstall = quoted(t, notes, firstBlock)
			beforeUpgrade = quoted(t, notes, "`(rm /etc/systemd.*?)`")
		}

		hs := debianHosts(t, root, 2)
		for _, h := range hs {
			copyTo(t, h, releasedPackage(t, previous), "previous.deb")
		}
		quickStart(t, hs, "apt install", "apt install ./previous.deb\n"+afterInstall)
		if root == debianlab.Debian13 {
			on(t, hs[1], "weft set --datapath userspace; cp $(systemctl show -P FragmentPath weft) previous.service")
			fetchesWeb(t, hs[1])
		}
		on(t, hs[1], "docker run -d --name ping --network weft busybox ping -i 0.01 web")
		passes(t, hs[1], "docker logs ping | grep seq=100")

		for _, h := range hs {
			on(t, h, beforeUpgrade)
			install := quoted(t, section(t, "docs/upgrading.md", "Upgrade"), `(?m)^(apt install .*)`)
			if previous == latestRelease {
				// The forwarder of that release keeps the DNS sockets, so no query is lost.
				copyTo(t, h, "testdata/systemd/lookups.sh", "lookups.sh")
				install = ". ./lookups.sh; upgrade() {\n" + install + "\n}; with_lookups upgrade"
			}
			on(t, h, install)
			report := on(t, h, "systemctl is-active weft; weft report")
			if version := quoted(t, report, `(?m)^  "Version": "(.*)"`); !strings.HasPrefix(version, thisRelease(t)) {
				t.Errorf("%s still runs the previous release:\n%s", h.Name(), report)
			}
		}
		fetchesWeb(t, hs[1])
		on(t, hs[0], "docker run --rm --network weft busybox ping -c 1 ping")
		allAnswered(t, stopPingContainer(t, hs[1]), 100)

		if root == debianlab.Debian13 {
			for _, script := range []string{"checks.sh", "tunnel.sh"} {
				copyTo(t, hs[1], "testdata/systemd/"+script, script)
			}
			on(t, hs[1], "confined() { "+tunnelIsConfined+"; }; export -f confined; bash -eux tunnel.sh")
		}
	})
}

// TestUnitAndMaintainerScripts runs the scenarios in testdata/systemd, with a reboot between them.
func TestUnitAndMaintainerScripts(t *testing.T) {
	h := debianHosts(t, debianlab.Debian12, 1)[0]
	copyTo(t, h, packaged(t, ".deb"), "weft.deb")
	copyTo(t, h, packaged(t, ".rpm"), "weft.rpm")
	for _, script := range []string{"checks.sh", "launch.sh", "remove.sh"} {
		copyTo(t, h, "testdata/systemd/"+script, script)
	}

	on(t, h, "bash -eux launch.sh")
	reboot(t, h)
	neverWaitedForDriver(t, h)
	on(t, h, "bash -eux remove.sh")
}

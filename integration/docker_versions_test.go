package integration

import (
	"fmt"
	"testing"
	"time"

	"weft/internal/netlab"
)

// dockerMajor returns the major version of a host's Docker daemon.
func dockerMajor(t *testing.T, h *netlab.Host) (major int) {
	t.Helper()
	version := docker(t, h, "version", "-f", "{{.Server.Version}}")
	t.Log("Docker", version)
	if _, err := fmt.Sscanf(version, "%d.", &major); err != nil {
		t.Fatalf("Docker's version %q: %v", version, err)
	}
	return major
}

// The other tests use a current Docker release. This one checks Debian's package, which is years older.
//
//weft:stage variants
func TestOldDocker(t *testing.T) {
	variant(t, true)
	netlab.Require(t, "root", "old-docker", "dig")
	lab := newLab(t)
	hs := withNetwork(t, newHosts(t, lab, netlab.HostOptions{Docker: true, OldDocker: true}, "host1", "host2", "host3"))
	t.Run("network", func(t *testing.T) { testNetwork(t, hs[:2]) })
	docker(t, hs[0], "rm", "-f", "ant")
	docker(t, hs[1], "rm", "-f", "bee")
	t.Run("restarts", func(t *testing.T) { testRestarts(t, hs[0]) })
	docker(t, hs[0], "rm", "-f", "ant", "bee")
	t.Run("compose", func(t *testing.T) { testCompose(t, hs) })
}

// Docker has two firewall backends. This test uses nftables; most others use iptables, the default.
func TestNftablesDocker(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{DockerFlags: []string{"--firewall-backend=nftables", "--live-restore"}}, "host1", "host2")
	for _, h := range hs {
		// With nftables, Docker does not enable forwarding.
		if _, _, err := h.Run("sysctl", "-w", "net.ipv4.ip_forward=1"); err != nil {
			t.Fatal(err)
		}
		if err := h.StartDocker(); err != nil {
			t.Fatal(err)
		}
	}

	testNetwork(t, withNetwork(t, hs))
	t.Run("containers survive a Docker crash with live restore", func(t *testing.T) {
		bee := &container{host: hs[1], name: "bee"}
		bee.addr = bee.meshAddr(t)
		pid := docker(t, hs[1], "inspect", "-f", "{{.State.Pid}}", "bee")

		if err := hs[1].KillDocker(); err != nil {
			t.Fatal(err)
		}
		resolves(t, hs[0], 5*time.Second, "bee.weft.local", bee.addr)

		if err := hs[1].StartDocker(); err != nil {
			t.Fatal(err)
		}
		if now := docker(t, hs[1], "inspect", "-f", "{{.State.Pid}}", "bee"); now != pid {
			t.Errorf("the container's PID is %s, was %s", now, pid)
		}
		bee.keeps(t)

		docker(t, hs[1], "restart", "bee")
		bee.keeps(t)
		resolves(t, hs[0], 5*time.Second, "bee.weft.local", bee.addr)
	})
}

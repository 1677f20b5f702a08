package integration

import (
	"fmt"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/dev/debianlab"
	"weft/internal/netlab"
)

// allocatesAlone is in the status of a host that has stopped waiting for its peers.
const allocatesAlone = "it allocates addresses from its own space"

// The host that created the mesh is off, and the other one reboots. Its Compose project returns, and can be updated.
func TestComposeAfterRebootAlone(t *testing.T) {
	const project = `services:
  web: {image: nginx, restart: always, stop_signal: KILL, environment: [RELEASE=1]}
  client: {image: nginx, restart: always, stop_signal: KILL}
networks:
  default: {driver: weft, ipam: {driver: weft}}
`
	hs := installedHosts(t, debianlab.Debian13, 2)
	h := hs[1]
	on(t, hs[0], "weft launch --no-port-mapping")
	on(t, h, "ssh host1 weft token | weft launch --no-port-mapping --token-file -")
	if err := h.WriteFile("shop/compose.yaml", []byte(project), 0o644); err != nil {
		t.Fatal(err)
	}
	serves := func(release string) {
		t.Helper()
		answers(t, h, "^"+nginxPage+"$", append([]string{"docker", "exec", "shop-client-1"}, httpGet("web")...)...)
		on(t, h, "docker exec shop-web-1 env | grep -x RELEASE="+release)
	}

	on(t, h, "cd shop; docker compose up -d")
	serves("1")

	if err := hs[0].PowerOff(); err != nil {
		t.Fatal(err)
	}
	reboot(t, h)
	serves("1")

	on(t, h, "cd shop; sed -i s/RELEASE=1/RELEASE=2/ compose.yaml; docker compose up -d")
	serves("2")
	on(t, h, "cd shop; docker compose down; docker compose up -d")
	serves("2")
	on(t, h, "weft status | grep '"+allocatesAlone+"'")
}

// A rebooted host creates a network while it is alone, in a subnet that its peer has given to another name. The
// networks stay apart when the hosts meet.
func TestNetworkCreatedAlone(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	projects := &projectLab{t: t, lab: newLab(t)}
	hs := newHosts(t, projects.lab, netlab.HostOptions{Docker: true}, "host1", "host2")
	h := hs[1]
	launchNearlyFull(t, hs)
	// After this project, each host owns a part of the subnet.
	projects.inLastSubnet("earlier", hs...).end()
	for _, h := range hs {
		stopsReporting(t, h, "weft networks", lastSubnet.String())
	}

	projects.must(projects.lab.Cut(hs[0], h))
	// The host must remember that the subnet is free.
	shutDown(t, h)
	blog := projects.inLastSubnet("blog", hs[0])
	blog.run(hs[0])

	do(t, h, "launch", "--resume")
	projects.must(h.StartDocker())
	shop := projects.inLastSubnet("shop", h)
	shop.run(h)
	shop.works()
	statusWarns(t, h, allocatesAlone)

	projects.keepsApart(blog, shop, func() {
		projects.must(projects.lab.Heal(hs[0], h))
		waitPeers(t, hs...)
		for _, h := range hs {
			statusWarns(t, h, "the networks blog, shop share the subnet "+lastSubnet.String())
		}
		blog.works()
		shop.works()
	})
	shop.end()
}

// An unconfirmed host waits while its peer's tunnel is up without a router, and continues when that peer is off. It
// then removes the peer, and needs no confirmation after the next start.
//
//weft:stage any-docker
func TestUnconfirmedBesideCrashedRouter(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	peer := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host2")[0]
	launchMesh(t, []*netlab.Host{peer, h})
	customize(t, h)
	waitPeers(t, peer, h)
	hasNetwork(t, h)
	if err := h.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	theirs := attachWorkload(t, peer, "theirs")

	// After a real reboot, there would be no tunnel until the peer's router had admitted this host.
	killRouter(t, peer)
	killRouter(t, h)
	sh(t, h, "rm /run/weft/mark")
	do(t, h, "launch", "--resume")
	run := []string{"run", "--rm", "--network", "weft", "busybox", "true"}
	_, err := h.Docker(run...)
	for _, want := range []string{"(host1) seems to be up, but its router has not confirmed", "weft prime --alone"} {
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("docker run returned %v, want %q", err, want)
		}
	}

	cutPower(t, []*netlab.Host{peer})
	says(t, h, 30*time.Second, []string{"status"}, allocatesAlone)
	docker(t, h, run...)

	claim := "weft attach ip:" + theirs.addr + "/12 netns:" + boxOn(t, h)
	runHint(t, h, hintFor(t, h, claim, "which is unreachable", "weft prime"))
	runHint(t, h, claim)

	killRouter(t, h)
	sh(t, h, "rm /run/weft/mark")
	do(t, h, "launch", "--resume")
	stopsReporting(t, h, "weft status", "may be stale")

	do(t, h, "reset")
	do(t, peer, "reset", "--force", "--no-start")
}

// A server has rebooted while its only peer is off. Restarting its router then interrupts nothing, and doctor fails
// only if the peer has vanished.
func TestServerAlone(t *testing.T) {
	netlab.Require(t, "root", "busybox", "dig")
	t.Parallel()
	for _, peer := range []string{"stopped", "vanished"} {
		t.Run(peer, func(t *testing.T) {
			hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
			launchMesh(t, hs)
			customize(t, hs[1])
			waitPeers(t, hs...)
			h := hs[1]
			attachWorkload(t, h, "db")

			if peer == "stopped" {
				do(t, hs[0], "stop")
				says(t, h, 30*time.Second, []string{"status"}, "host1 (stopped)")
			}
			cutPower(t, hs[:1])
			shutDown(t, h)
			do(t, h, "launch", "--resume")
			says(t, h, 30*time.Second, []string{"status"}, allocatesAlone)
			awaitScript(t, h, "test -s /run/weft/mark.waited")

			endRouter(t, h, syscall.SIGTERM)
			do(t, h, "launch", "--resume")
			if status := do(t, h, "status"); !strings.Contains(status, allocatesAlone) {
				t.Errorf("it waits again after a restart:\n%s", status)
			}

			if peer == "vanished" {
				followHint(t, h, "weft doctor", "host1 is not responding", "weft prime")
				return
			}
			healthy(t, h)
			do(t, h, "stop")
			sh(t, h, "test ! -e /run/weft/mark.waited")
		})
	}
}

// A host without its state file needs a peer. If there is none, it can only start over.
func TestLostStateFileWithoutPeer(t *testing.T) {
	netlab.Require(t, "root", "busybox")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	h := hs[1]
	awaitScript(t, h, "test -s /var/lib/weft/recovery.json")

	cutPower(t, hs)
	sh(t, h, "rm "+stateFile)
	do(t, h, "launch", "--resume")

	runHint(t, h, hintFor(t, h, "weft status", "has lost its state file", "weft reset"))
	do(t, h, "launch")
	attachWorkload(t, h, "a")
}

package integration

import (
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Doctor tests containers from the inside, compares Docker's view with weft's, and prints commands
// that repair what it finds.
func TestDoctorRepairsDockerProblems(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name, needs string
		options     netlab.HostOptions
	}{
		{"nftables", "current-docker", netlab.HostOptions{DockerFlags: []string{"--firewall-backend=nftables", "--mtu=1400"}}},
		{"old", "old-docker", netlab.HostOptions{OldDocker: true, DockerFlags: []string{"--mtu=1400"}}},
	} {
		t.Run(c.name, func(t *testing.T) {
			netlab.Require(t, "root", c.needs, "nft")
			h := newHosts(t, newLab(t), c.options, "host1")[0]
			sh(t, h, "sysctl -w net.ipv4.ip_forward=1")
			if err := h.StartDocker(); err != nil {
				t.Fatal(err)
			}
			withNetwork(t, []*netlab.Host{h})
			customize(t, h)

			testDoctorRepairsNetworks(t, h)
			testDoctorInsideContainers(t, h)
		})
	}
}

// repair runs the command that follows before in the hint of a finding.
func repair(t *testing.T, h *netlab.Host, check, text, before string) {
	t.Helper()
	d, shown := doctor(t, h)
	for _, r := range d {
		if _, command, ok := strings.Cut(r.Try, before); ok && !r.OK && r.Check == check && strings.Contains(r.Text, text) {
			runHint(t, h, command)
			return
		}
	}
	t.Fatalf("no finding %q:\n%s", text, shown)
}

func testDoctorRepairsNetworks(t *testing.T, h *netlab.Host) {
	onNetwork(t, h, "web", "--network-alias", "www", "--ip", "10.32.7.7", "--stop-timeout", "0")
	docker(t, h, "network", "create", "-d", "weft", "--ipam-driver", "weft", "--internal", "--subnet", "10.33.0.0/24", "closed")

	_, shown := doctor(t, h)
	_, recreate, ok := strings.Cut(shown, "stop the containers on weft networks, then: ")
	if !ok || !strings.Contains(shown, "docker_gwbridge has MTU 1500") {
		t.Fatalf("the MTU is not reported:\n%s", shown)
	}
	docker(t, h, "stop", "web")
	recreate, _, _ = strings.Cut(recreate, "\n")
	runHint(t, h, recreate)

	docker(t, h, "network", "rm", "weft")
	hasNetwork(t, h)
	if _, err := h.Docker("start", "web"); err == nil {
		t.Fatal("a container starts although its network was replaced")
	}
	repair(t, h, "networks", "stopped container web cannot start", "--gw-priority: ")
	docker(t, h, "start", "web")
	resolves(t, h, 5*time.Second, "www.weft.local", "10.32.7.7")
	healthy(t, h, "web")
}

func testDoctorInsideContainers(t *testing.T, h *netlab.Host) {
	run := func(name, network string) {
		docker(t, h, "run", "-d", "--stop-timeout", "0", "--name", name, "--network", network, "busybox", "sleep", "1000")
	}
	run("app", "weft")
	run("sidecar", "container:app")
	run("lonely", "closed")
	healthy(t, h, "lonely")
	if text := healthy(t, h, "sidecar"); !strings.Contains(text, "it reaches w") {
		t.Errorf("no connection was tested:\n%s", text)
	}
	inWeb := "nsenter -n -t " + docker(t, h, "inspect", "-f", "{{.State.Pid}}", "web") + " "

	sh(t, h, inWeb+`nft 'add table ip f; add chain ip f c { type filter hook input priority 0; }; add rule ip f c iif != lo drop'`)
	finds(t, h, []string{"web"}, "host1", "ports", "a firewall in the container blocks connections", "nsenter")
	sh(t, h, inWeb+"nft delete table ip f")

	docker(t, h, "exec", "app", "sh", "-c", "echo nameserver 127.0.0.1 >/etc/resolv.conf")
	finds(t, h, []string{"sidecar"}, "host1", "names", "127.0.0.1 does not answer", "/etc/resolv.conf")

	sh(t, h, inWeb+"ip addr add 10.32.7.8/12 dev ethwe")
	finds(t, h, nil, "host1", "interface", "weft removed 10.32.7.8/12", "weft attach ip:10.32.7.8/12 web")
	runHint(t, h, hintFor(t, h, "weft doctor", "weft removed", "weft attach"))
	healthy(t, h, "web")

	do(t, h, "detach", "app")
	sh(t, h, "nft flush table ip nat || nft flush table ip docker-bridges")
	finds(t, h, nil, "host1", "networks", "Docker lists app on network weft", "docker restart app")
	repair(t, h, "egress", "no NAT rule covers docker_gwbridge", "add to your firewall: ")
	runHint(t, h, hintFor(t, h, "weft doctor", "Docker lists app", "docker restart"))
	healthy(t, h)
}

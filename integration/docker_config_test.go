package integration

import (
	"strings"
	"testing"

	"weft/internal/netlab"
)

// What a hardened Docker configuration means for a bridge, it means for a weft network, or status and doctor say why not.
func TestHardenedDocker(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	const binding = "com.docker.network.bridge.host_binding_ipv4"
	flags := []string{"--default-network-opt=bridge=" + binding + "=127.0.0.1", "--userland-proxy=false"}
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true, DockerFlags: flags}, "host1")
	h := withNetwork(t, hs)[0]

	run := func(name string, flags ...string) {
		t.Helper()
		args := append([]string{"run", "-d", "--stop-signal", "KILL", "--name", name}, flags...)
		docker(t, h, append(args, "busybox", "sleep", "1000")...)
	}
	onLoopback := func(name string) {
		t.Helper()
		if got := docker(t, h, "port", name, "80"); got != "127.0.0.1:8080" {
			t.Errorf("%s is published on %q, want only on loopback", name, got)
		}
	}
	gateway := func(format string) string { return docker(t, h, "network", "inspect", "-f", format, "docker_gwbridge") }

	run("first", "--network", "weft", "-p", "8080:80")
	onLoopback("first")
	if got := gateway(`{{index .Options "com.docker.network.bridge.enable_icc"}}`); got != "false" {
		t.Errorf("docker_gwbridge has enable_icc=%q, so it does not separate networks", got)
	}
	if text := unwrapped(healthy(t, h, "first")); !strings.Contains(text, "userland-proxy=false") {
		t.Errorf("doctor does not explain why published ports are unreachable for containers:\n%s", text)
	}
	if names := docker(t, h, "network", "ls", "--format", "{{.Name}}"); strings.Contains(names, "weft-") {
		t.Errorf("a temporary network is left:\n%s", names)
	}

	// A bridge from before that configuration cannot be replaced while it is in use.
	docker(t, h, "rm", "-f", "first")
	sh(t, h, "docker network rm docker_gwbridge && docker network create --subnet 172.29.0.0/16 -o "+binding+"=0.0.0.0 "+
		"-o com.docker.network.bridge.name=docker_gwbridge -o com.docker.network.bridge.enable_icc=false docker_gwbridge")
	run("holder", "--network", "docker_gwbridge")
	run("db", "--network", "weft", "-p", "8080:80", "-p", "0.0.0.0:8081:81")
	finds(t, h, nil, "host1", "mesh", "0.0.0.0:8080/tcp of db", "docker stop")
	if status := do(t, h, "status"); !strings.Contains(status, "8080/tcp") || strings.Contains(status, "8081/tcp") {
		t.Errorf("status must name port 8080, but not 8081, which is open on purpose:\n%s", status)
	}

	docker(t, h, "rm", "-f", "holder")
	repair(t, h, "mesh", "8080/tcp of db", "start them again: ")
	onLoopback("db")
	if got := gateway("{{range .IPAM.Config}}{{.Subnet}}{{end}}"); got != "172.29.0.0/16" {
		t.Errorf("the new docker_gwbridge has the subnet %s", got)
	}
	healthy(t, h)

	run("linked", "--network", "weft", "--link-local-ip", "169.254.9.9")
	finds(t, h, nil, "host1", "mesh", "linked: --link-local-ip 169.254.9.9 has no effect", "recreate")
	if d, shown := doctor(t, h); len(d.wrong()) != 1 {
		t.Errorf("want one finding about the option:\n%s", shown)
	}
	docker(t, h, "rm", "-f", "linked", "db")
}

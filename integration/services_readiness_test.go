package integration

import (
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A replica is left out of a shared name while it starts or stops, across restarts of Docker and the router.
//
//weft:stage any-docker
func TestReplicaReadiness(t *testing.T) {
	netlab.Require(t, "root", "docker", "dig")
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true, DockerFlags: []string{"--live-restore"}}, "host1")
	h := withNetwork(t, hs)[0]
	// As process 1, sleep ignores all signals but SIGKILL.
	run := func(name string, flags ...string) string {
		flags = append([]string{"run", "-d", "--name", name, "--network", "weft", "--network-alias", "api"}, flags...)
		docker(t, h, append(flags, "busybox", "sleep", "1000")...)
		addr := (&container{host: h, name: name}).meshAddr(t)
		// The container's own name has no other replica.
		resolves(t, h, 5*time.Second, name+".weft.local", addr)
		return addr
	}
	answered := func(addrs ...string) { t.Helper(); resolves(t, h, 10*time.Second, "api.weft.local", addrs...) }

	steady := run("steady", "--stop-timeout", "3")
	checked := run("checked", "--stop-timeout", "600", "--stop-signal", "QUIT",
		"--health-cmd", "[ -e /ready ] && rm /ready", "--health-interval", "500ms", "--health-retries", "9999")
	answered(steady)
	docker(t, h, "exec", "checked", "touch", "/ready")
	answered(steady, checked)

	// Docker resets its health to "starting", and the check does not pass a second time.
	if err := h.KillDocker(); err != nil {
		t.Fatal(err)
	}
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}
	docker(t, h, "kill", "-s", "HUP", "checked")
	docker(t, h, "kill", "-s", "TERM", "checked")
	docker(t, h, "kill", "-s", "TERM", "steady")
	answered(checked)
	// steady returns once it has outlived its stop timeout.
	answered(steady, checked)

	endRouter(t, h, syscall.SIGKILL)
	docker(t, h, "kill", "-s", "QUIT", "checked")
	do(t, h, "launch", "--resume")
	answered(steady)

	// A killed Docker forgets its events.
	if err := h.KillDocker(); err != nil {
		t.Fatal(err)
	}
	restartRouters(t, syscall.SIGKILL, 0, h)
	answered(steady)
	if err := h.StartDocker(); err != nil {
		t.Fatal(err)
	}

	docker(t, h, "rm", "-f", "steady")
	// No other replica is left.
	answered(checked)
	docker(t, h, "rm", "-f", "checked")
}

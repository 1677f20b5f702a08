package integration

import (
	"testing"

	"weft/dev/debianlab"
)

// slowJob saves its work some time after SIGTERM, and then hangs until Docker kills it.
const slowJob = `trap "sleep 2; wget -O- http://db/final" TERM; wget -O- http://db/first; while :; do sleep 1d & wait; done`

// TestResetAtPowerOff installs the example unit on two workers, of which one has no Docker. Only a power-off resets
// them, and containers keep the mesh until they have stopped.
func TestResetAtPowerOff(t *testing.T) {
	hs := installedHosts(t, debianlab.Debian12, 3)
	server, worker, bare := hs[0], hs[1], hs[2]
	on(t, bare, "systemctl stop docker.socket docker; dpkg --purge --force-depends docker.io; ! command -v docker")
	on(t, server, "weft launch")

	for _, h := range hs[1:] {
		if err := h.WriteFile("/root/token", []byte(on(t, server, "weft token")), 0o600); err != nil {
			t.Fatal(err)
		}
		// With this timeout, only a reset can return the worker's addresses.
		on(t, h, "weft launch --token-file /root/token --ephemeral --ephemeral-timeout 1h")
		copyTo(t, h, "../examples/autoscaling/weft-reset.service", "/etc/systemd/system/")
		on(t, h, "systemctl enable --now weft-reset")
	}

	on(t, bare, "weft expose")
	passes(t, server, "weft status ipam | grep "+bare.Name())
	passes(t, worker, "docker network inspect weft")
	on(t, worker, "docker run -d --name job --restart always --init --network weft busybox sleep 1d")

	const identity = "weft report -f '{{.Router.ID}}'"
	id := on(t, worker, identity)
	isMember := func(after string) {
		t.Helper()
		passes(t, worker, "systemctl is-active weft-reset && "+identity)
		if got := on(t, worker, identity); got != id {
			t.Fatalf("after %s, the worker is %s instead of %s", after, got, id)
		}
		passes(t, server, "weft status ipam | grep "+worker.Name())
	}

	for _, script := range []string{
		"systemctl restart weft",
		"weft stop && systemctl start weft",
		"dpkg --install weft_*.deb", // as an upgrade, it restarts the router
		"systemctl restart weft-reset",
	} {
		on(t, worker, script)
		isMember(script)
	}
	reboot(t, worker)
	isMember("a reboot")

	passes(t, server, "docker network inspect weft")
	on(t, server, "docker run -d --name db --network weft busybox httpd -f -vv -h /tmp")
	passes(t, worker, "docker exec job nc -w 2 db 80 -e true")
	on(t, worker, "docker run -d --stop-timeout 10 --network weft busybox sh -c '"+slowJob+"'")
	passes(t, server, "docker logs db 2>&1 | grep url:/first")

	for _, h := range hs[1:] {
		if err := h.PowerOff(); err != nil {
			t.Fatal(err)
		}
	}
	passes(t, server, "docker logs db 2>&1 | grep url:/final")
	passes(t, server, "weft status ipam | grep '1048576 IPs'")
	passes(t, server, "weft doctor")
}

package integration

import (
	"testing"

	"weft/internal/dev/debianlab"
)

// TestResetAtPowerOff installs the example unit on a worker. Only a power-off resets that host.
func TestResetAtPowerOff(t *testing.T) {
	hs := installedHosts(t, debianlab.Debian12, 2)
	server, worker := hs[0], hs[1]
	on(t, server, "weft launch")
	if err := worker.WriteFile("/root/token", []byte(on(t, server, "weft token")), 0o600); err != nil {
		t.Fatal(err)
	}
	// With this timeout, only a reset can return the worker's addresses.
	on(t, worker, "weft launch --token-file /root/token --ephemeral --ephemeral-timeout 1h")
	passes(t, worker, "docker network inspect weft")
	on(t, worker, "docker run -d --name job --restart always --init --network weft busybox sleep 1d")
	const unit = "../examples/autoscaling/weft-reset.service"
	copyTo(t, worker, unit, "/etc/systemd/system/")
	on(t, worker, "systemctl enable --now weft-reset")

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

	if err := worker.PowerOff(); err != nil {
		t.Fatal(err)
	}
	passes(t, server, "weft status ipam | grep '1048576 IPs'")
	passes(t, server, "weft doctor")
}

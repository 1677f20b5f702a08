package integration

import (
	"testing"

	"weft/internal/dev/debianlab"
	"weft/internal/dev/testenv"
)

// quadletUnit is ordered after the router as docs/podman.md advises.
const quadletUnit = `[Unit]
After=weft.service
[Container]
ContainerName=quadlet
Image=localhost/busybox
Exec=sleep 1d
Network=weft
StopTimeout=0
[Install]
WantedBy=multi-user.target
`

// withoutLimits lets Podman run on a host that is itself a container, which may have no cgroup controllers.
const withoutLimits = `[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
pids_limit = 0
`

// Podman's containers return after a reboot, even if the router is slow to start.
func TestGuidePodmanBoot(t *testing.T) {
	testenv.Long(t)
	h := installedHosts(t, debianlab.Debian13, 1)[0]
	for path, text := range map[string]string{
		"/etc/containers/systemd/quadlet.container":    quadletUnit,
		"/etc/systemd/system/weft.service.d/slow.conf": "[Service]\nExecStartPre=sleep 5\n",
		"/etc/containers/containers.conf.d/lab.conf":   withoutLimits,
	} {
		if err := h.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	on(t, h, `weft launch --no-port-mapping
		docker export "$(docker create busybox)" | podman import - localhost/busybox
		podman network create -d weft weft
		podman run -d --name plain --restart always --stop-timeout 0 --network weft localhost/busybox sleep 1d
		systemctl enable podman-restart.service`)
	reboot(t, h)
	for _, name := range []string{"plain", "quadlet"} {
		answers(t, h, "(?m)^"+name+" ", "weft", "ps")
	}
}

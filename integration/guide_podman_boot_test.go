package integration

import (
	"testing"

	"weft/dev/debianlab"
	"weft/dev/testenv"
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

// playedUnit runs playedPod on the network that namedUnit creates.
const (
	playedUnit = `[Unit]
After=weft.service
[Kube]
Yaml=pod.yaml
Network=shop.network
[Install]
WantedBy=multi-user.target
`
	namedUnit = `[Network]
NetworkName=shop
Driver=weft
Label=weft.named=true
`
	playedPod = `apiVersion: v1
kind: Pod
metadata: {name: db, labels: {weft.allow: "api:80"}}
spec:
  terminationGracePeriodSeconds: 0
  containers:
  - {name: server, image: localhost/busybox, imagePullPolicy: Never, command: [httpd, -f, -h, /www]}
`
)

// withoutLimits lets Podman run on a host that is itself a container, which may have no cgroup controllers.
const withoutLimits = `[containers]
default_ulimits = ["nofile=1024:1024", "nproc=4096:4096"]
pids_limit = 0
`

// Podman's containers return after a reboot, even if the router is slow to start. A named network keeps its
// subnet, and a played pod keeps its rules.
//
//weft:stage quick-start
func TestGuidePodmanBoot(t *testing.T) {
	testenv.Long(t)
	h := installedHosts(t, debianlab.Debian13Podman, 1)[0]
	saveFiles(t, h, map[string]string{
		"/etc/containers/systemd/quadlet.container":    quadletUnit,
		"/etc/containers/systemd/db.kube":              playedUnit,
		"/etc/containers/systemd/pod.yaml":             playedPod,
		"/etc/containers/systemd/shop.network":         namedUnit,
		"/etc/systemd/system/weft.service.d/slow.conf": "[Service]\nExecStartPre=sleep 5\n",
		"/etc/containers/containers.conf.d/lab.conf":   withoutLimits,
	})
	on(t, h, `weft launch --no-port-mapping
		docker export "$(docker create busybox)" | podman import - localhost/busybox
		podman network create -d weft weft
		systemctl daemon-reload
		systemctl start db.service
		run() { podman run -d --name $1 --network $2 --restart always --stop-timeout 0 localhost/busybox sleep 1d; }
		run plain weft
		run api shop
		run stranger shop
		systemctl enable podman-restart.service`)
	const subnet = `weft networks | awk '$1 == "shop" { print $2 }' | grep /`
	before := on(t, h, subnet)

	reboot(t, h)
	for _, name := range []string{"plain", "quadlet", "api", "stranger", "db"} {
		answers(t, h, "(?m)^"+name+" ", "weft", "ps")
	}
	answers(t, h, nginxPage, "podman", "exec", "api", "wget", "-qO-", "db")
	timesOut(t, h, "podman exec stranger", "db")
	if after := on(t, h, subnet); after != before {
		t.Errorf("the named network has moved from %s to %s", before, after)
	}
}

// saveFiles writes files, given by path, on a whole host.
func saveFiles(t *testing.T, h *debianlab.Host, files map[string]string) {
	t.Helper()
	for path, text := range files {
		if err := h.WriteFile(path, []byte(text), 0o644); err != nil {
			t.Fatal(err)
		}
	}
}

// timesOut checks that a container's HTTP request gets no response. enter runs a command in the container.
func timesOut(t *testing.T, h runner, enter, url string) {
	t.Helper()
	const terminated = "143"
	if got := on(t, h, enter+" sh -c 'timeout 3 wget -qO- "+url+"; echo $?'"); got != terminated {
		t.Errorf("%s: the request to %s ended with %q, want a timeout", enter, url, got)
	}
}

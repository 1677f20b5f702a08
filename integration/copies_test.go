package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// statefulProject keeps its data in a bind mount where the image declares a volume. web has only a configuration file.
const statefulProject = `services:
  db: {image: store, stop_signal: KILL, command: httpd -f -h /data, volumes: ["./data:/data"]}
  web: {image: busybox, stop_signal: KILL, command: sleep 1d, volumes: ["./conf:/conf"], depends_on: [db]}
networks: {default: {driver: weft, ipam: {driver: weft}}}
`

// refusesCopy checks that a command fails, because the service db has its data on another host.
func refusesCopy(t *testing.T, h guideHost, command, other string) {
	t.Helper()
	stdout, stderr, err := h.Run("sh", "-c", command)
	missing := hasParts(stdout+stderr, "shop/db already keeps its data on "+other, "scale: 0", "weft.copy=")
	if err == nil || missing != nil {
		t.Fatalf("%s: %s: got %v, want a refusal: %v", h.Name(), command, err, missing)
	}
}

// A second copy of a database never answers in place of the first. Docker before 29 does not tell the driver which
// container it starts.
//
//weft:stage quick-start
func TestSecondCopyOfDatabase(t *testing.T) {
	t.Parallel()
	t.Run("current", func(t *testing.T) {
		netlab.Require(t, "root", "current-docker")
		secondCopy(t, netlab.HostOptions{Docker: true}, "docker compose")
	})
	t.Run("debian13", func(t *testing.T) {
		testenv.Long(t)
		netlab.Require(t, "root", debian13Compose, netlab.DebianDockerd("trixie"))
		secondCopy(t, netlab.HostOptions{Docker: true, DockerSuite: "trixie"}, debian13Compose)
	})
	t.Run("debian12", func(t *testing.T) {
		testenv.Long(t)
		netlab.Require(t, "root", "old-docker")
		secondCopy(t, netlab.HostOptions{Docker: true, OldDocker: true}, compose1)
	})
}

func secondCopy(t *testing.T, options netlab.HostOptions, compose string) {
	hosts := newHosts(t, newLab(t), options, "host1", "host2")
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	first, second := hs[0], hs[1]
	for _, h := range hs {
		h.save(t, "compose.yaml", statefulProject)
		on(t, h, `mkdir data; touch conf; echo `+h.Name()+` >data/index.html
			base=$(docker create busybox); docker commit --change 'VOLUME /data' $base store; docker rm $base`)
	}
	fetch := append(append(strings.Fields(compose), "exec", "-T", "web"), httpGet("db")...)

	t.Log("a stopped copy keeps depends_on from starting another, however often")
	on(t, first, compose+" up -d")
	says(t, second.Host, 30*time.Second, []string{"status", "dns"}, "db")
	on(t, first, compose+" stop db")
	refusesCopy(t, second, compose+" up -d web", "host1")
	refusesCopy(t, second, compose+" up -d web", "host1")
	refusesCopy(t, second, compose+" up -d --force-recreate db", "host1")

	t.Log("other containers start, and the first copy can be updated")
	on(t, second, compose+" up -d --no-deps web && "+compose+" run --rm -T db true")
	on(t, first, compose+" up -d --force-recreate db")
	answers(t, second, "^host1$", fetch...)

	t.Log("a primary takes the name")
	second.save(t, "compose.override.yaml", "services: {db: {labels: {weft.copy: primary}}}")
	on(t, second, compose+" up -d")
	namesCause(t, first.Host, "", true, "shop/db has no name here, because its primary copy is on host2")
	answers(t, first, "^host2$", fetch...)

	t.Log("the outdated copy does not stand in for a stopped primary, not even through Docker's resolver")
	on(t, first, compose+" up -d --force-recreate db")
	on(t, second, compose+" stop db")
	answers(t, first, "NXDOMAIN", append(strings.Fields(compose), "exec", "-T", "web", "nslookup", "-type=a", "db.")...)

	on(t, second, compose+" rm -f db")
	answers(t, first, "^host1$", fetch...)

	t.Log("a host whose copy was removed cannot start it again, and scale: 0 removes the refused container")
	refusesCopy(t, second, compose+" -f compose.yaml run --rm -T web true", "host1")
	second.save(t, "compose.override.yaml", "services: {db: {scale: 0}}")
	on(t, second, compose+" up -d")
	runsServices(t, second, "web")
}

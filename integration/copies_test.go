package integration

import (
	"context"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// statefulProject keeps its data in a bound directory. web has only a configuration file.
const statefulProject = `services:
  db: {image: busybox, stop_signal: KILL, command: httpd -f -h /data, volumes: ["./data:/data"]}
  web: {image: busybox, stop_signal: KILL, command: sleep 1d, volumes: ["./conf:/conf"], depends_on: [db]}
networks: {default: {driver: weft, ipam: {driver: weft}}}
`

// refusesCopy checks that a command fails, because the service db has its home on another host.
func refusesCopy(t *testing.T, h namedRunner, command, home string) {
	t.Helper()
	stdout, stderr, err := h.Run("sh", "-c", command)
	missing := hasParts(stdout+stderr, "shop/db has its home on "+home, "scale: 0", "weft promote shop")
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
		on(t, h, `mkdir data; touch conf; echo `+h.Name()+` >data/index.html`)
	}
	fetch := append(append(strings.Fields(compose), "exec", "-T", "web"), httpGet("db")...)

	t.Log("a stopped copy keeps depends_on from starting another, however often")
	on(t, first, compose+" up -d")
	says(t, second.Host, 30*time.Second, []string{"status", "homes"}, "shop/db")
	on(t, first, compose+" stop db")
	refusesCopy(t, second, compose+" up -d web", "host1")
	refusesCopy(t, second, compose+" up -d web", "host1")
	refusesCopy(t, second, compose+" up -d --force-recreate db", "host1")

	t.Log("other containers start, and the first copy can be updated")
	on(t, second, compose+" up -d --no-deps web && "+compose+" run --rm -T db true")
	on(t, first, compose+" up -d --force-recreate db")
	answers(t, second, "^host1$", fetch...)

	t.Log("only a promotion takes the name, and only with force while the home runs")
	second.save(t, "compose.override.yaml", "services: {db: {labels: {weft.copy: primary}}}")
	refusesCopy(t, second, compose+" up -d db", "host1")
	on(t, second, "rm compose.override.yaml; "+compose+" up --no-start db")
	promote := forCompose(t, second, compose, "weft promote shop-db-1")
	on(t, second, "! "+promote+" 2>refusal; grep 'is running on host1' refusal")
	on(t, second, promote+" --force; "+compose+" up -d")
	namesCause(t, first.Host, "", false, "has no DNS name: the service shop/db has its home on host2")
	answers(t, first, "^host2$", fetch...)

	t.Log("the outdated copy does not stand in for a home that is down, not even through Docker's resolver")
	on(t, second, compose+" rm -fs db")
	answers(t, first, "shop/db +host2 +home +shop_default +-", "weft", "status", "homes")
	answers(t, first, "NXDOMAIN", append(strings.Fields(compose), "exec", "-T", "web", "nslookup", "-type=a", "db.")...)

	t.Log("doctor's promotion gives it the name back, without a restart")
	followHint(t, first.Host, "weft doctor", "has no DNS name", "weft promote")
	answers(t, first, "^host1$", fetch...)

	t.Log("the host that has lost the home cannot start its copy again, and scale: 0 removes the refused container")
	refusesCopy(t, second, compose+" run --rm -T web true", "host1")
	second.save(t, "compose.override.yaml", "services: {db: {scale: 0}}")
	on(t, second, compose+" up -d")
	runsServices(t, second, "web")
}

// After a failover under the latest release, the outdated copy gets no name at any moment of its host's upgrade.
func TestUpgradeKeepsCopySuperseded(t *testing.T) {
	netlab.Require(t, "root", "current-docker", "git", "go")
	hosts := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1", "host2")
	install(t, released(t, latestRelease), hosts...)
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	home, outdated := hs[0], hs[1]

	home.save(t, "compose.override.yaml", "services: {db: {labels: {weft.copy: primary}}}")
	for _, h := range []guideHost{outdated, home} {
		h.save(t, "compose.yaml", statefulProject)
		on(t, h, "mkdir data; docker compose up -d db")
	}
	current := strings.TrimSpace(docker(t, home.Host, "inspect", "-f",
		"{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", "shop-db-1"))
	resolves(t, outdated.Host, 30*time.Second, "db.weft.local", current)
	upgrade(t, home.Host, "--resume")
	resolves(t, home.Host, 30*time.Second, "db.weft.local", current)

	watching, stop := context.WithCancel(t.Context())
	var watcher sync.WaitGroup
	defer watcher.Wait()
	defer stop()
	watcher.Go(func() {
		for ; watching.Err() == nil; time.Sleep(2 * time.Millisecond) {
			if got, err := addressesOf(home.Host, "db.weft.local", 10*time.Second); !slices.Equal(got, []string{current}) {
				t.Errorf("db resolves to %v (%v), want only %s", got, err, current)
				return
			}
		}
	})

	upgrade(t, outdated.Host, "--resume")
	waitPeers(t, hosts...)
	answers(t, outdated, "shop/db +host2 +superseded", "weft", "status", "homes")
	leavesBroken(outdated.Host, "mesh", "has no DNS name")
}

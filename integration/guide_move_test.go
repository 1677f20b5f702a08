package integration

import (
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// startPostgreSQL does what the entrypoint of the official image does: it initializes an empty volume.
const startPostgreSQL = `export PGDATA=/var/lib/postgresql/data
echo postgres:x:999:999::/:/bin/sh >/etc/passwd
if [ ! -e $PGDATA/PG_VERSION ]; then
	chown 999:999 $PGDATA
	echo "$POSTGRES_PASSWORD" >/tmp/password
	su postgres -c 'initdb --no-sync --pwfile /tmp/password'
	echo 'host all all all scram-sha-256' >>$PGDATA/pg_hba.conf
fi
exec su postgres -c 'exec postgres -h 0.0.0.0'`

// TestGuideMoveService follows docs/move-service.md with PostgreSQL, on each Compose release that the manual names.
//
//weft:stage quick-start
func TestGuideMoveService(t *testing.T) {
	testenv.Long(t)
	t.Parallel()
	t.Run("current", func(t *testing.T) {
		netlab.Require(t, "current-docker")
		moveService(t, netlab.HostOptions{Docker: true}, "docker compose")
	})
	t.Run("debian13", func(t *testing.T) {
		netlab.Require(t, debian13Compose, netlab.DebianDockerd("trixie"))
		moveService(t, netlab.HostOptions{Docker: true, DockerSuite: "trixie"}, debian13Compose)
	})
	t.Run("debian12", func(t *testing.T) {
		netlab.Require(t, "old-docker")
		moveService(t, netlab.HostOptions{Docker: true, OldDocker: true}, "docker-compose")
	})
}

func moveService(t *testing.T, options netlab.HostOptions, compose string) {
	netlab.Require(t, "ldd")
	files := strings.TrimSuffix(condaBin(t, "postgresql"), "bin") +
		"{bin/{postgres,initdb,psql,pg_isready},lib/{plpgsql,dict_snowball}.so,share/{*.*,extension,timezonesets,tsearch_data,zoneinfo}}"
	hosts := newHosts(t, newLab(t), options, "host1", "host2")
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	page := forCompose(t, hs[0], compose, section(t, "docs/move-service.md", ""))
	for _, h := range hs {
		h.importPrograms(t, "postgres:17", files, startPostgreSQL)
		h.save(t, "compose.yaml", quoted(t, page, firstBlock))
	}

	start, rest, _ := strings.Cut(page, "## Assign the services to hosts")
	move, cleanUp, _ := strings.Cut(rest, "## Remove the old copy")
	follow(t, hs, transcript(start))
	saveOverrides(t, hs, move)
	follow(t, hs, transcript(move))

	old := hs[0]
	const query = " -T app psql -Atc 'SELECT apples FROM stock'"
	on(t, old, compose+" exec -T app psql -c 'UPDATE stock SET apples = 11'")
	on(t, old, compose+" up -d")
	if got := on(t, old, compose+" run --rm"+query); got != "11" {
		t.Errorf("a one-off container reads %q apples, want the moved database's 11", got)
	}
	runsServices(t, old, "app")
	runsServices(t, hs[1], "db")

	// Without the override file, depends_on would start the old copy.
	refusesCopy(t, old, compose+" -f compose.yaml run --rm -T app true", "host2")
	answers(t, old, "^11$", "sh", "-c", compose+" exec"+query)
	on(t, old, compose+" up -d")
	runsServices(t, old, "app")

	follow(t, hs, transcript(cleanUp))
	answers(t, old, "^11$", "sh", "-c", compose+" exec"+query)
}

// forCompose adapts the commands in a text from the docs to a Compose command. Compose 1 is not a plugin of the docker
// command, and gives containers other names.
func forCompose(t *testing.T, h runner, compose, text string) string {
	t.Helper()
	if strings.HasPrefix(on(t, h, compose+" version --short"), "1.") {
		text = strings.ReplaceAll(text, "shop-db-1", "shop_db_1")
	}
	return strings.ReplaceAll(text, "docker compose", compose)
}

// runsServices checks which Compose services have containers on a host. want is sorted.
func runsServices(t *testing.T, h guideHost, want ...string) {
	t.Helper()
	got := strings.Fields(on(t, h, `docker ps --all --format '{{.Label "com.docker.compose.service"}}' | sort`))
	if !slices.Equal(got, want) {
		t.Fatalf("%s has the services %v, want %v", h.Name(), got, want)
	}
}

const splitProject = `services:
  db:
    image: busybox
    command: sh -c 'echo 12 apples >/data/index.html && exec httpd -f -h /data'
    stop_signal: KILL
    volumes: [/data]
  web:
    image: busybox
    command: sleep 1d
    stop_signal: KILL
    depends_on: [db]
networks:
  default: {driver: weft, ipam: {driver: weft}}
`

// TestSplitProjectFailover splits a project as docs/containers.md describes, and follows docs/failover.md when the
// database's host dies.
//
//weft:stage any-docker
func TestSplitProjectFailover(t *testing.T) {
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hosts := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1", "host2")
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	dead, survivor := hs[0], hs[1]
	for _, h := range hs {
		h.save(t, "compose.yaml", splitProject)
	}

	steps := func(page, heading string) []transcriptStep {
		return transcript(forCompose(t, survivor, "docker-compose", section(t, page, heading)))
	}
	fetch := append([]string{"docker-compose", "exec", "-T", "web"}, httpGet("db")...)

	saveOverrides(t, hs, section(t, "docs/containers.md", "Split a project between hosts"))
	follow(t, hs, steps("docs/containers.md", "Split a project between hosts"))
	on(t, survivor, "docker-compose run --rm -T web true")
	runsServices(t, dead, "db")
	runsServices(t, survivor, "web")
	answers(t, survivor, "^12 apples$", fetch...)

	dead.powerOff(t, lab, survivor.Host)
	leavesBroken(dead.Host, "router", "was stopped")
	failover := steps("docs/failover.md", "Start the project on another host")
	// It takes a few seconds until the host is listed as unreachable.
	answers(t, survivor, "host1 +unreachable", "sh", "-c", failover[0].command)
	replayStep(t, survivor, failover[0])
	saveOverrides(t, hs, section(t, "docs/failover.md", "Start the project on another host"))
	refusesCopy(t, survivor, "docker-compose up -d", "host1")
	follow(t, hs, failover[1:])
	runsServices(t, survivor, "db", "web")
	answers(t, survivor, "^12 apples$", fetch...)

	// A host is listed as unreachable before gossip declares it failed, which a removal requires.
	says(t, survivor.Host, time.Minute, []string{"report", "-f", "{{range .Router.Peers}}{{.State}} {{end}}"}, "failed")
	on(t, survivor, "weft rmpeer --force host1")
}

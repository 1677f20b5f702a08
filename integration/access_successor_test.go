package integration

import (
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// TestRulesPassToSuccessors replaces containers that have rules from --allow in each way, across an upgrade from the
// latest release and a rollback to it. The package attach tests the further cases without Docker.
//
//weft:stage variants
func TestRulesPassToSuccessors(t *testing.T) {
	variant(t, true)
	netlab.Require(t, "root", "current-docker")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "host1")
	h := hs[0]
	install(t, released(t, latestRelease), h)
	withNetwork(t, hs)

	const serve = `sh -c 'echo data >/tmp/index.html; exec httpd -f -h /tmp'`
	file := filepath.Join(lab.Dir(), "compose.yaml")
	err := h.WriteFile(file, []byte(`
services:
  db: {image: busybox, stop_signal: KILL, networks: [weft], command: `+serve+`}
networks: {weft: {external: true}}
`), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	compose := func(project, args string) { sh(t, h, "docker-compose -f "+file+" -p "+project+" "+args) }
	run := func(name string) { sh(t, h, "docker run -d --rm --network weft --name "+name+" busybox "+serve) }
	clients := []string{"api", "intern", "stranger"}
	for _, name := range clients {
		run(name)
	}
	admits := func(when, server, want string) {
		t.Helper()
		eventually(t, 40*time.Second, when+", "+server+" admits "+want, func() error {
			script := `for c in ` + strings.Join(clients, " ") + `; do
				docker exec $c timeout 3 wget -Y off -qO- http://` + server + ` 2>&1 | grep -q data && echo $c &
			done | sort | xargs`
			if got, _, _ := h.Run("sh", "-c", script); strings.TrimSpace(got) != want {
				return fmt.Errorf("it admits %q", got)
			}
			return nil
		})
	}
	const everyone = "api intern stranger"

	compose("shop", "up -d --scale db=2")
	run("admin")
	do(t, h, "attach", "--allow", "api:80,intern:80", "shop-db-1")
	do(t, h, "attach", "--allow", "api:80,stranger:80", "shop-db-2")
	do(t, h, "attach", "--allow", "api:80", "admin")

	upgrade(t, h, "--resume")
	outputHas(t, h, []string{"containers"}, "compose:shop/db  api:80")
	compose("shop", "up -d --no-recreate --scale db=3")
	compose("blog", "up -d")
	admits("after the upgrade", "shop-db-1", "api intern")
	admits("after the upgrade", "shop-db-3", "api")
	admits("in another project", "blog-db-1", everyone)
	compose("shop", "run -d --name job db")
	admits("as a one-off container", "job", "api")

	killRouter(t, h)
	docker(t, h, "rm", "-f", "admin", "job")
	do(t, h, "launch", "--resume")
	run("admin")
	admits("after a removal without a router", "admin", "api")
	docker(t, h, "rename", "admin", "admin-old")
	run("admin")
	admits("beside its renamed predecessor", "admin", "api")
	docker(t, h, "rm", "-f", "admin", "admin-old")
	outputHas(t, h, []string{"containers"}, "  admin  api:80", "weft attach --remove-allow NAME")
	do(t, h, "attach", "--remove-allow", "admin")
	run("admin")
	admits("after --remove-allow", "admin", everyone)

	// One service is down during the rollback, and the other has only a replica with a new number.
	compose("shop", "down")
	compose("blog", "up -d --no-recreate --scale db=2")
	docker(t, h, "rm", "-f", "blog-db-1")
	do(t, h, "attach", "--allow", "intern:80", "blog-db-2")
	rollBack(t, h)
	compose("shop", "up -d --scale db=2")
	admits("after the rollback", "shop-db-1", "api")
	admits("after the rollback", "shop-db-2", "api")
	compose("blog", "up -d --force-recreate")
	admits("recreated after the rollback", docker(t, h, "ps", "--format", "{{.Names}}", "-f", "name=blog"), "intern")
	compose("blog", "down")
	compose("blog", "up -d")
	admits("after the rollback, down and up", "blog-db-1", "intern")

	compose("shop", "down")
	upgrade(t, h, "--resume")
	outputHas(t, h, []string{"containers"}, "compose:shop/db  api:80")
	do(t, h, "attach", "--remove-allow", "compose:shop/db")
	compose("shop", "up -d --scale db=2")
	admits("after --remove-allow", "shop-db-2", everyone)
}

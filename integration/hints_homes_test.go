package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// The database serves the file data/index.html of its host.
const projectWithHome = `services:
  db: {image: busybox, stop_signal: KILL, command: httpd -f -h /data, volumes: ["./data:/data"], restart: always}
  web: {image: busybox, stop_signal: KILL, command: sleep 1d}
networks: {default: {driver: weft, ipam: {driver: weft}}}
`

//weft:stage hints
func TestHintsForHomes(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "current-docker")
	hosts := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1", "host2")
	launchMesh(t, hosts)
	hs := guideHosts(t, "shop", hosts...)
	first, second := hs[0], hs[1]
	for _, h := range hs {
		h.save(t, "compose.yaml", projectWithHome)
		on(t, h, "mkdir data; echo "+h.Name()+" >data/index.html; docker compose up -d web")
	}
	fetch := append([]string{"docker", "exec", "shop-web-1"}, httpGet("db")...)
	// output returns what a command prints, whether or not it fails.
	output := func(h guideHost, command string) string {
		stdout, stderr, _ := h.Run("sh", "-c", command)
		return stdout + stderr
	}
	expect := func(text string, parts ...string) {
		t.Helper()
		if err := hasParts(text, parts...); err != nil {
			t.Fatal(err)
		}
	}

	t.Log("a service without a container is created as the hint says")
	on(t, first, commandIn(output(first, "weft promote shop-db-1"), "docker compose up"))
	on(t, first, "weft promote shop-db-1 && docker compose up -d")
	answers(t, second, "^host1$", fetch...)

	t.Log("the refusal's command replaces no live database, and doctor does not advise another start")
	promote := commandIn(output(second, "docker compose up -d"), "weft promote")
	expect(output(second, promote), "shop/db is running on host1", "--force")
	hintFor(t, second.Host, "weft doctor", "shop-db-1 is down", promote)
	if said := output(second, "weft doctor"); strings.Contains(said, "docker start") {
		t.Errorf("doctor advises a start that is refused:\n%s", said)
	}
	expect(output(second, promote+" --force"), "shop/db now has its home on this host, and loses its name on host1")
	on(t, second, "docker compose up -d")
	answers(t, first, "^host2$", fetch...)
	for _, h := range hosts {
		says(t, h, 10*time.Second, []string{"containers"}, "which have no DNS name: shop/db on host1")
		says(t, h, 10*time.Second, []string{"services", "db"}, "several copies: shop/db on host2")
	}

	t.Log("once the home has stopped its copy, the notice's command moves the home back without a restart")
	on(t, second, "docker compose stop db")
	answers(t, first, "NXDOMAIN", "docker", "exec", "shop-web-1", "nslookup", "-type=a", "db.")
	followHint(t, first.Host, "weft doctor", "shop-db-1 has no DNS name", "weft promote")
	answers(t, second, "^host1$", fetch...)

	t.Log("a promotion names the host that cannot hear it")
	on(t, first, "weft stop")
	expect(output(second, "weft promote --force shop-db-1"), "have not heard of the promotion yet", ": host1")
	on(t, first, "docker compose rm -fs db; weft start")
	on(t, second, "docker compose up -d")
	answers(t, first, "^host2$", fetch...)
}

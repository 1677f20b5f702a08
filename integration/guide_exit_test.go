package integration

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// TestGuideExitBehindProxy follows the Compose example of docs/exit-node.md, and then the hints for its likely mistakes.
// BusyBox stands in for the three services.
//
//weft:stage quick-start any-docker
func TestGuideExitBehindProxy(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "docker", "busybox", "dig", "dnsmasq")
	l := newRentedLab(t)
	l.serveNames(t)

	// The home server has a working resolver, so that a query outside the tunnel would be counted.
	on(t, l.home, "echo nameserver "+strangerAddr+" >/etc/resolv.conf")
	if err := errors.Join(l.rented.StartDocker(), l.home.StartDocker()); err != nil {
		t.Fatal(err)
	}
	l.launch(t)
	hs := guideHosts(t, "site", l.rented, l.home)
	home := hs[1]
	const serve = "echo hello from %s >/tmp/index.html; httpd -f -h /tmp"
	for name, script := range map[string]string{
		"proxy": "nc -ll -p 80 -e nc web 80",
		"web":   fmt.Sprintf(serve, "web"),
		"db":    fmt.Sprintf(serve, "db"),
	} {
		home.importPrograms(t, "example/"+name, "", script)
	}

	// Only the DNS server differs from the page.
	example := section(t, "docs/exit-node.md", "Published ports and the exit")
	example = strings.ReplaceAll(example, quoted(t, example, `dns: \[(.*?)\]`), strangerAddr)
	home.save(t, "compose.yaml", quoted(t, example, firstBlock))
	follow(t, hs, transcript(example))

	container := func(service string) string {
		return strings.TrimSpace(on(t, home, "docker inspect -f '{{slice .Name 1}}' $(docker compose ps -q "+service+")"))
	}
	proxy, web, db := container("proxy"), container("web"), container("db")
	siteWorks := func(t *testing.T) {
		t.Helper()
		answers(t, l.nat, "^hello from web$", "busybox", "wget", "-qO-", "http://"+l.home.Addr().String())
	}
	leavesFrom := func(t *testing.T, container, addr string) {
		t.Helper()
		answers(t, home, "^"+addr, "docker", "exec", container, "nc", "-w", "2", strangerAddr, "80")
	}

	t.Run("the proxy publishes the site", siteWorks)
	t.Run("web reaches db", func(t *testing.T) {
		answers(t, home, "^hello from db$", "docker", "exec", web, "wget", "-qO-", "http://db")
	})
	t.Run("web uses the exit", func(t *testing.T) { leavesFrom(t, web, rentedPublicAddr) })
	t.Run("web resolves internet names", func(t *testing.T) {
		answers(t, home, "mx.example.org", "docker", "exec", web, "nslookup", "-type=mx", "example.org.")
	})
	t.Run("db has no internet access", func(t *testing.T) {
		if out, _ := outputOf(l.home, "docker exec "+db+" nc -w 2 "+strangerAddr+" 80"); !strings.Contains(out, "unreachable") {
			t.Errorf("connecting prints %q, want an unreachable network", out)
		}
	})
	t.Run("nothing has left from home", func(t *testing.T) {
		if l.usedHomeUplink(t) {
			t.Error("the home server has sent packets outside the tunnel")
		}
	})
	t.Run("the proxy does not use the exit", func(t *testing.T) { leavesFrom(t, proxy, homePublicAddr) })
	t.Run("doctor finds nothing", func(t *testing.T) {
		for _, name := range []string{proxy, web, db} {
			on(t, home, "weft doctor "+name)
		}
	})

	t.Run("hint for a proxy on the network of the exit", func(t *testing.T) {
		const problem = "would bypass the exit node"
		on(t, home, "docker network connect outbound "+proxy)
		hintFor(t, l.home, "weft doctor", problem, "weft.exit=bypass")

		on(t, home, "docker network disconnect outbound "+proxy)
		stopsReporting(t, l.home, "weft doctor", problem)
		siteWorks(t)
	})

	t.Run("hint for a proxy with only internal networks", func(t *testing.T) {
		const problem = "Docker does not publish 80/tcp"
		on(t, home, "docker stop -t 0 "+proxy+"; docker network disconnect site_default "+proxy+"; docker start "+proxy)
		hintFor(t, l.home, "weft doctor "+proxy, problem, "add a network that is not internal")

		on(t, home, "docker network connect site_default "+proxy)
		stopsReporting(t, l.home, "weft doctor "+proxy, problem)
		siteWorks(t)
	})
	on(t, home, "docker compose kill")
}

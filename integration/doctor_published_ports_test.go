package integration

import (
	"regexp"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// Doctor names the address that DOCKER-USER sees, and a binding that docker_gwbridge has kept.
//
//weft:stage any-docker
func TestDoctorExplainsPublishedPorts(t *testing.T) {
	netlab.Require(t, "root", "docker")
	hs := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")
	h := withNetwork(t, hs)[0]
	customize(t, h)
	const option = " -o com.docker.network.bridge."
	sh(t, h, "docker network create"+option+"host_binding_ipv4=127.0.0.1"+option+"name=docker_gwbridge"+
		option+"enable_icc=false docker_gwbridge")
	sh(t, h, "docker run -d --stop-signal KILL --name web --network weft -p 8080:80 busybox httpd -f")

	text := unwrapped(healthy(t, h, "web"))
	named := regexp.MustCompile(`\(80/tcp\) to (\S+), its address on docker_gwbridge`).FindStringSubmatch(text)
	if named == nil {
		t.Fatalf("doctor does not name the address on docker_gwbridge:\n%s", text)
	}
	if rules := sh(t, h, "iptables -t nat -S DOCKER"); !strings.Contains(rules, "--to-destination "+named[1]+":80") {
		t.Errorf("doctor names %s, but Docker's rules are:\n%s", named[1], rules)
	}
	if got := docker(t, h, "port", "web", "80"); got != "127.0.0.1:8080" {
		t.Errorf("web is published on %q, want only on loopback", got)
	}

	_, hint, found := strings.Cut(text, "keeps the host_binding_ipv4=127.0.0.1")
	if !found {
		t.Fatalf("doctor does not explain the binding:\n%s", text)
	}
	runHint(t, h, regexp.MustCompile(`ids=.*`).FindString(hint))
	if got := docker(t, h, "port", "web", "80"); !strings.Contains(got, "0.0.0.0:8080") {
		t.Errorf("after the hint, web is published on %q", got)
	}
	stopsReporting(t, h, "weft doctor web", "host_binding_ipv4")
}

// filtersRouteInDockerUser closes and reopens the route of a gateway with Docker. fromApp connects to the LAN.
func filtersRouteInDockerUser(t *testing.T, cloud, office *netlab.Host, fromApp string) {
	passes := func(want bool) {
		t.Helper()
		eventually(t, 30*time.Second, "the route follows DOCKER-USER", func() error {
			if out, _ := outputOf(cloud, fromApp); strings.Contains(out, "192.168.1.1") != want {
				return errText(out)
			}
			return nil
		})
	}

	sh(t, office, "iptables -I DOCKER-USER -j DROP")
	const problem = "the final drop in chain DOCKER-USER of iptables (route to " + lanPrefix + ")"
	command := hintFor(t, office, "weft status", problem, "iptables -I DOCKER-USER")
	if same := hintFor(t, office, "weft doctor", problem, "iptables -I DOCKER-USER"); same != command {
		t.Errorf("status advises %q, but doctor %q", command, same)
	}

	if out, _ := outputOf(office, "weft hide --route "+lanPrefix); strings.Contains(out, problem) {
		t.Errorf("the route is withdrawn, but still reported:\n%s", out)
	}

	if out, _ := outputOf(office, "weft expose --route "+lanPrefix+" --network weft,shop"); !strings.Contains(out, problem) {
		t.Errorf("weft expose does not warn:\n%s", out)
	}
	showsRoute(t, office, "another firewall on this host drops mesh traffic")
	passes(false)

	runHint(t, office, command)
	stopsReporting(t, office, "weft status", problem)
	passes(true)
	sh(t, office, "iptables -F DOCKER-USER")
}

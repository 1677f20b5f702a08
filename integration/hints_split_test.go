package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// A user joins a second host and spreads a project over both, with the usual mistakes. No message fails doctor.
//
//weft:stage hints
func TestHintsForSplittingAProject(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "current-docker")
	hs := guideHosts(t, "shop", newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1", "host2")...)
	first, second := hs[0], hs[1]

	t.Log("the token's host cannot be reached")
	do(t, first.Host, "launch", "--no-port-mapping")
	token := do(t, first.Host, "token")
	do(t, first.Host, "stop")
	connect := hintFor(t, second.Host, "weft launch --no-port-mapping "+token, "no address of the token", "weft connect")
	do(t, first.Host, "start")
	runHint(t, second.Host, strings.Replace(connect, "PUBLIC-ADDRESS", first.Addr().String(), 1))
	waitPeers(t, first.Host, second.Host)

	t.Log("lab hosts keep their state on a tmpfs")
	namesCause(t, first.Host, "--strict", true, "/var/lib/weft, which is in RAM")

	t.Log("one host still has the bridge")
	const services = `services:
  db: {image: busybox, stop_signal: KILL, command: httpd -f -h /data, volumes: ["data:/data"]}
  web: {image: busybox, stop_signal: KILL, command: sleep 1d, depends_on: [db]}
volumes: {data: {}}
`
	const converted = services + "networks: {default: {driver: weft, ipam: {driver: weft}}}\n"
	first.save(t, "compose.yaml", converted)
	on(t, first, "docker compose up -d")
	second.save(t, "compose.yaml", services)
	on(t, second, "docker compose up -d")
	explain := hintFor(t, second.Host, "weft doctor", "shop_default is a Docker bridge here", "weft doctor")
	hintFor(t, second.Host, explain, "shop_default", "driver: weft")
	on(t, second, "docker compose down")

	t.Log("a service that runs on both hosts gets a volume")
	on(t, first, "docker compose down -v")
	stopsReporting(t, second.Host, "weft status homes", "shop/db")
	for _, file := range []string{strings.Replace(converted, `"data:/data"`, `"data:/data:ro"`, 1), converted} {
		for _, h := range hs {
			h.save(t, "compose.yaml", file)
			on(t, h, "docker compose up -d")
		}
	}
	const twice = "the service shop/db has state, and a copy both here and on "
	namesCause(t, first.Host, "--strict", false, twice+"host2")
	namesCause(t, second.Host, "--strict", false, twice+"host1")
	namesCause(t, second.Host, "web db:80", true, "the replicas are on several hosts (host1, host2)")
	promote := hintFor(t, first.Host, "weft doctor", twice, "weft promote")
	hintFor(t, first.Host, promote, "is running on host2", "--force")
	runHint(t, first.Host, promote+" --force")
	scale := hintFor(t, second.Host, "weft doctor", "has no DNS name", "scale: 0")
	second.save(t, "compose.override.yaml", "services: {db: {"+scale+"}}")
	on(t, second, "docker compose up -d")
	// web still runs on both hosts, but has no volume.
	stopsReporting(t, first.Host, "weft doctor", "volume")
	stopsReporting(t, second.Host, "weft doctor", "volume")

	t.Log("a route leaves the project out, and a second list replaces the first")
	const route = "weft expose --route 192.168.48.0/24"
	hintFor(t, first.Host, route, "does not serve shop_default", "--network")
	runHint(t, first.Host, hintFor(t, first.Host, route+" --network shop_default", "no longer lists weft", "weft expose"))
	says(t, first.Host, 10*time.Second, []string{"report", "-f", "{{range .Routes}}{{len .Networks}} networks{{end}}"}, "2 networks")
}

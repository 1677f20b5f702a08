package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// Two Compose projects keep their networks through a reset, with subnets of the earlier range. The hint moves each
// project into the new range with its anonymous volume.
//
//weft:stage hints
func TestHintForProjectOutsideRange(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "current-docker")
	host := newHosts(t, newLab(t), netlab.HostOptions{Docker: true}, "host1")[0]
	do(t, host, "launch", "--no-port-mapping")
	h := guideHosts(t, "shop", host)[0]
	h.save(t, "compose.yaml", `
services: {db: {image: busybox, stop_signal: KILL, command: httpd -f -h /data, volumes: [/data]}}
networks: {default: {driver: weft, ipam: {driver: weft}}}`)
	projects := []string{"shop", "staging"}
	for _, project := range projects {
		on(t, h, "docker compose -p "+project+" up -d")
		docker(t, host, "exec", project+"-db-1", "sh", "-c", "echo "+project+" >/data/index.html")
	}

	do(t, host, "reset")
	do(t, host, "launch", "--no-port-mapping", "--ipalloc-range", "10.96.0.0/12")
	customize(t, host)

	for _, project := range projects {
		network := project + "_default"
		problem := "the network " + network + " gives containers no addresses"
		says(t, host, 30*time.Second, []string{"status"}, problem, "--force-recreate")
		remove := hintFor(t, host, "weft doctor", problem, "docker network rm")
		on(t, h, "docker compose -p "+project+" stop")
		runHint(t, host, remove)
		on(t, h, "docker compose -p "+project+" up -d --force-recreate")
		answers(t, host, "^"+project+"$", "docker", "run", "--rm", "--network", network, "busybox", "wget", "-qO-", "db")
		stopsReporting(t, host, "weft status", problem)
	}
}

// A prune removes the networks of stopped containers, after which `docker start` alone fails.
//
//weft:stage hints
func TestHintsAfterNetworkPrune(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "current-docker")
	host := networkHosts(t, newLab(t), "host1")[0]
	customize(t, host)
	h := guideHosts(t, "shop", host)[0]
	h.save(t, "compose.yaml", `
services: {db: {image: busybox, stop_signal: KILL, command: sleep 1d, volumes: [/data]}}
networks: {default: {driver: weft, ipam: {driver: weft}}}`)
	on(t, h, "docker compose -p shop up -d && docker exec shop-db-1 touch /data/row")
	const create = "docker network create -d weft --ipam-driver weft --internal --subnet 10.33.0.0/24 back"
	runHint(t, host, create)
	onNetwork(t, host, "web")
	docker(t, host, "network", "connect", "--ip", "10.33.0.7", "--alias", "www", "back", "web")
	sh(t, host, "docker stop -t0 web shop-db-1 && docker network prune -f && ! docker start web")
	hasNetwork(t, host)

	command := hintFor(t, host, "weft doctor web", "it has lost the network back", "docker network disconnect")
	runHint(t, host, create+" && "+command)
	answers(t, host, "from 10.33.0.7", "docker", "run", "--rm", "--network", "back", "busybox", "ping", "-c1", "www")

	hintFor(t, host, "weft doctor shop-db-1", "it has lost the network shop_default", "--force-recreate")
	on(t, h, "docker compose -p shop up -d --force-recreate")
	runHint(t, host, "docker exec shop-db-1 ls /data/row")
}

// A Podman host is removed, and returns when another network has the subnet of its named network.
//
//weft:stage hints
func TestHintForPodmanNetworkThatLostSubnet(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "current-docker")
	condaBin(t, "podman")
	projects := &projectLab{t: t, lab: newLab(t)}
	cloud := newHosts(t, projects.lab, netlab.HostOptions{Docker: true}, "cloud")[0]
	office := newHosts(t, projects.lab, netlab.HostOptions{}, "office")[0]
	launchNearlyFull(t, []*netlab.Host{cloud, office})
	engine := newPodman(t, projects.lab, office)
	engine.must("network create -d weft --label weft.named=true blog")
	engine.must("run -d --name web --network blog BUSYBOX httpd -f -h /www")
	listsNetwork(t, cloud, "blog 10.40.15.0/24 - 1/254 office")

	stopAndRemove(t, office, cloud)
	stopsReporting(t, cloud, "weft networks", lastSubnet.String())
	projects.inLastSubnet("shop", cloud)
	docker(t, cloud, "network", "rm", "filler-24")
	do(t, office, "launch", "--resume")
	waitPeers(t, cloud, office)
	const hint = "stop the containers of blog on all hosts, and then start them again"
	says(t, office, time.Minute, []string{"status"}, hint)

	engine.must("stop -t0 web")
	engine.must("start web")
	if addr := engine.addrOf("web"); !strings.HasPrefix(addr, "10.40.14.") {
		t.Fatalf("web has the address %s, which is not in the free subnet", addr)
	}
	listsNetwork(t, cloud, "blog 10.40.14.0/24 - 1/254 office")
	createNetwork(t, cloud, "blog")
	answers(t, cloud, "^hello$", "docker", "run", "--rm", "--network", "blog", "busybox", "wget", "-qO-", "web")
	stopsReporting(t, office, "weft status", hint)
}

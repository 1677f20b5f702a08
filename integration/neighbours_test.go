package integration

import (
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

// dnsmasq with bind-interfaces binds weft's address at its next start.
func TestPerAddressDNSServerRestarts(t *testing.T) {
	netlab.Require(t, "root", "dig", "dnsmasq", "nft", "ss")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "household", "hypervisor")
	h := hs[0]
	stop := startDnsmasq(t, h, runDnsmasq+" --bind-interfaces")
	do(t, h, "launch")
	addContestedName(t, h)

	stop()
	startDnsmasq(t, h, runDnsmasq+" --bind-interfaces")
	getsAnswer(t, hs[1], "", h.Addr().String(), dnsmasqAnswer)
	getsAnswer(t, h, "", gatewayAddr, weftAnswer)

	// libvirt's resolver and a cache on loopback are no conflict, even together.
	h = hs[1]
	sh(t, h, "ip link add virbr0 up type bridge; ip addr add 192.168.122.1/24 dev virbr0")
	startDnsmasq(t, h, runDnsmasq+" --bind-dynamic --except-interface=lo --interface=virbr0")
	startDnsmasq(t, h, runDnsmasq+" --bind-interfaces --listen-address=127.0.0.1")
	do(t, h, "launch")
	bindsPort53(t, h, true)
}

// The project npm has its database on a private network, and another project has one on a shared network.
func TestProjectFindsItsDatabase(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	h := networkHosts(t, newLab(t), "host1")[0]
	const own = "--label=com.docker.compose.project=npm"
	run := func(name string, args ...string) *container {
		t.Helper()
		serve := "echo " + name + " >/tmp/index.html; exec httpd -f -h /tmp"
		args = append([]string{"run", "-d", "--stop-timeout=0", "--name", name}, args...)
		docker(t, h, append(args, "busybox", "sh", "-c", serve)...)
		return &container{host: h, name: name}
	}
	address := func(name string) string {
		return docker(t, h, "inspect", "-f", "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}", name)
	}

	docker(t, h, "network", "create", own, "npm-private")
	createNetwork(t, h, own, "npm_proxy")
	createNetwork(t, h, own, "npm_default")
	createNetwork(t, h, own, "proxy")
	run("on-bridge", own, "--network=npm-private", "--network-alias=db")
	run("on-mesh", own, "--network=npm_default", "--network-alias=db")
	run("stranger", "--network=npm_proxy", "--network-alias=db")
	run("far-stranger", "--network=proxy", "--network-alias=db")

	app := run("app", own, "--network=npm-private", "--network=npm_proxy")
	resolves(t, h, 20*time.Second, "stranger.weft.local", address("stranger"))
	if out, err := app.exec("wget", "-qO-", "http://db"); strings.TrimSpace(out) != "on-bridge" {
		t.Errorf("app gets %q, %v; want its own database", out, err)
	}
	says(t, h, 10*time.Second, []string{"doctor", "app", "db:80"}, "app resolves db to "+address("on-bridge"))

	run("two", "--network=npm_default", "--network=npm_proxy")
	says(t, h, 10*time.Second, []string{"doctor", "two"}, "db.npm_default", "db.npm_proxy", "NAME.NETWORK")

	run("scoped", own, "--network=npm_default", "--network=npm_proxy", "--network=proxy")
	out := says(t, h, 10*time.Second, []string{"doctor", "scoped", "db:80"}, "("+address("on-mesh")+")")
	out += healthy(t, h, "scoped")
	if strings.Contains(out, "db.proxy") {
		t.Errorf("doctor names a database that the client never gets:\n%s", out)
	}
}

func TestBridgeOptionsAndGatewayOverlap(t *testing.T) {
	netlab.Require(t, "root", "current-docker")
	h := networkHosts(t, newLab(t), "host1")[0]
	customize(t, h)
	// This option needs no action from the user.
	createNetwork(t, h, "-o", "com.docker.network.bridge.name=br-mail", "mail")
	createNetwork(t, h, "-o", "com.docker.network.bridge.gateway_mode_ipv6=routed", "shop")
	serveOn(t, h, "shop", "web")
	statusWarns(t, h, "published ports are open")
	healthy(t, h)
	docker(t, h, "rm", "-f", "web")
	docker(t, h, "network", "rm", "shop")
	stopsReporting(t, h, "weft status", "bridge options")

	// The laptop joins a Wi-Fi. The bridge takes its packets even while no container runs.
	subnet := docker(t, h, "network", "inspect", "-f", "{{(index .IPAM.Config 0).Subnet}}", "docker_gwbridge")
	wifi := strings.Replace(subnet, ".0/", ".77/", 1)
	sh(t, h, "ip link add wlan0 up type bridge; ip addr add "+wifi+" dev wlan0")
	problem := "docker_gwbridge (" + subnet + ") overlaps the network " + subnet + " on wlan0"
	followHint(t, h, "weft doctor", problem, "docker network rm")
	serveOn(t, h, "weft", "web")

	// A VPN appears in the mesh's range. Doctor knows that a container in another subnet reaches it.
	createNetwork(t, h, "--subnet", "10.33.76.0/22", "prod")
	serveOn(t, h, "prod", "api")
	sh(t, h, "ip link add vpn0 up type bridge; ip addr add 10.40.0.1/16 dev vpn0")
	says(t, h, time.Minute, []string{"doctor", "api", "10.40.0.5:80"}, "outside the mesh")
	sh(t, h, "ip link del vpn0")
}

// A firewall such as CrowdSec drops everything from one peer. The verdict about a router takes over 30 s.
//
//weft:stage failures
func TestBannedPeer(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "nft")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	waitPeers(t, hs...)

	sh(t, hs[0], "nft 'add table inet bans; add chain inet bans input { type filter hook input priority -10; }; "+
		"add rule inet bans input ip saddr "+hs[1].Addr().String()+" drop'")
	finds(t, hs[0], nil, "host1", "links", "host2 is not responding", "a firewall here has banned it")
	says(t, hs[1], time.Minute, []string{"status"}, "host1) is not responding")
	finds(t, hs[1], nil, "host2", "udp", "packets from host1 arrive", "firewall of host1")
	if d, shown := doctor(t, hs[1]); len(d.wrong()) != 1 {
		t.Errorf("want one finding:\n%s", shown)
	}

	sh(t, hs[0], "nft delete table inet bans")
	healthy(t, hs[1])
}

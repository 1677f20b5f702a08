package integration

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/internal/netlab"
)

const exitTarget = "198.51.100.10"

// newExitTarget creates a machine with the address exitTarget, at which the hosts' default routes end.
func newExitTarget(t *testing.T, lab *netlab.Lab, hs ...*netlab.Host) *netlab.Host {
	t.Helper()
	server := newHosts(t, lab, netlab.HostOptions{}, "server")[0]
	sh(t, server, "sysctl -qw net.ipv4.ip_forward=0; ip addr add "+exitTarget+"/32 dev lo")
	serveSource(t, server)
	for _, h := range hs {
		sh(t, h, fmt.Sprint("ip route add default via ", server.Addr()))
	}
	return server
}

//weft:stage any-docker
func TestExitNode(t *testing.T) {
	netlab.Require(t, "root", "docker", "busybox", "nft", "wg")
	lab := newLab(t)
	rented := newHosts(t, lab, netlab.HostOptions{}, "rented")[0]
	home := newHosts(t, lab, netlab.HostOptions{Docker: true}, "home")[0]
	newExitTarget(t, lab, rented, home)
	if err := home.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}

	do(t, rented, "launch", "--no-port-mapping")
	do(t, home, "launch", "--no-port-mapping", "--accept-routes=0.0.0.0/0", do(t, rented, "token"))
	waitPeers(t, rented, home)
	const run, connect = "docker run --stop-timeout 0 --network mail ", " nc -w 20 " + exitTarget + " 80 </dev/null"
	sh(t, home, "docker network create -d weft --ipam-driver weft --internal mail; "+
		run+"-d --name smtp busybox sleep 3600")

	// The gateway alone changes nothing at home.
	const state = "nft -st list table inet weft; ip rule; ip -4 route show table 88; docker exec smtp ip route"
	before := sh(t, home, state)
	do(t, rented, "expose", "--route", "0.0.0.0/0", "--network", "mail")
	consent := hintFor(t, home, "weft doctor smtp "+exitTarget+":80", "does not list mail", "weft set")
	if after := sh(t, home, state); after != before {
		t.Errorf("without its consent, home has:\n%s\nwant:\n%s", after, before)
	}

	runHint(t, home, consent)
	showsRoute(t, home, "0.0.0.0/0 accepted via rented")
	if got := said(t, home, run+"--rm busybox"+connect); got != rented.Addr().String() {
		t.Errorf("a new container is seen as %q", got)
	}
	seenAs(t, home, exitTarget, home.Addr().String())
	says(t, home, 30*time.Second, []string{"doctor", "--json", "smtp", exitTarget + ":53"},
		"uses the route 0.0.0.0/0 via rented")

	hintFor(t, home, "weft doctor", "container smtp has an exit node, but cannot resolve", "--dns")
	sh(t, home, "docker network connect bridge smtp")
	hintFor(t, home, "weft doctor", "container smtp: the network bridge is not internal", "only to internal")
	sh(t, home, "docker rm -f smtp; "+run+"-d --name smtp --dns "+exitTarget+" busybox sleep 3600")
	stopsReporting(t, home, "weft status", "container smtp")

	hintFor(t, home, "docker create --name both --network mail busybox true && docker network connect bridge both && "+
		"docker start both", "would bypass the exit node of mail", "weft.exit=bypass")
	sh(t, home, "docker rm both")

	// A network that is not internal is refused, whether it exists before or after the consent.
	hintFor(t, home, "weft set --accept-exit=mail,weft", "network weft is not internal", "--internal")
	do(t, home, "set", "--accept-exit=mail,late")
	sh(t, home, "docker network create -d weft --ipam-driver weft late")
	hintFor(t, home, "docker run --rm --network late busybox true", "network late is not internal", "only to internal")
	do(t, home, "set", "--accept-exit=late,mail", "--log-level=info")
	sh(t, home, "docker network rm late")
	do(t, home, "set", "--accept-exit=mail")

	do(t, rented, "hide", "--route", "0.0.0.0/0")
	eventually(t, 30*time.Second, "the container has no route", func() error {
		if out := sh(t, home, "docker exec smtp ip route"); strings.Contains(out, "default") {
			return errText(out)
		}
		return nil
	})
	leavesBroken(home, "mesh", "no exit node serves that network")
}

// Debian 12's security updates of Docker forward no DNS query of a container that has only internal networks.
//
//weft:stage failures any-docker
func TestExitResolvesNamesOnDebianDocker(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "old-docker", "busybox", "dnsmasq")
	lab := newLab(t)
	rented := newHosts(t, lab, netlab.HostOptions{}, "rented")[0]
	home := newHosts(t, lab, netlab.HostOptions{Docker: true, OldDocker: true}, "home")[0]
	server := newExitTarget(t, lab, rented, home)
	if err := home.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}

	// The DNS server answers only the exit node.
	sh(t, server, "iptables -A INPUT -p udp --dport 53 ! -s "+rented.Addr().String()+" -j DROP")
	_, err := server.Start("dnsmasq", "dnsmasq", "--keep-in-foreground", "--conf-file=/dev/null", "--pid-file=",
		"--user=root", "--log-facility=-", "--no-resolv", "--no-hosts", "--mx-host=example.org,mx.example.org")
	if err != nil {
		t.Fatal(err)
	}

	do(t, rented, "launch", "--no-port-mapping")
	do(t, home, "launch", "--no-port-mapping", "--accept-exit=mail", do(t, rented, "token"))
	waitPeers(t, rented, home)
	sh(t, home, "docker network create -d weft --ipam-driver weft --internal mail; "+
		"docker run -d --stop-timeout 0 --network mail --name smtp --dns "+exitTarget+" busybox sleep 3600")

	// The container is already running when it gets the exit.
	do(t, rented, "expose", "--route", "0.0.0.0/0", "--network", "mail")
	answers(t, home, "mx.example.org", "docker", "exec", "smtp", "nslookup", "-type=mx", "example.org.")
}

//weft:stage hints any-docker
func TestHintsForExitNodes(t *testing.T) {
	testenv.Long(t)
	netlab.Require(t, "root", "docker", "busybox")
	lab := newLab(t)
	rented := newHosts(t, lab, netlab.HostOptions{Docker: true}, "rented")[0]
	home := newHosts(t, lab, netlab.HostOptions{}, "home")[0]
	newExitTarget(t, lab, rented, home)
	do(t, rented, "launch", "--no-port-mapping")
	do(t, home, "launch", "--no-port-mapping", do(t, rented, "token"))
	customize(t, rented, home)
	waitPeers(t, rented, home)
	app, apart := attachWorkload(t, home, "app"), attachApart(t, home, "apart")

	const both, itself = "weft expose --route 0.0.0.0/0 --network weft && weft set --accept-exit=weft", "exit node itself"
	followHints(t, home,
		hintCase{name: "remain an exit node", setup: both, check: "weft status", problem: itself, start: "weft set"},
		hintCase{name: "use another exit node", setup: both, check: "weft status", problem: itself, start: "weft hide"},
	)

	offer := hintFor(t, home, "weft doctor", "no exit node serves", "weft expose")
	runHint(t, rented, strings.Replace(offer, "NETWORKS", "weft,mail,"+apartSubnet, 1))
	seenAs(t, app, exitTarget, rented.Addr().String())
	cannotConnect(t, apart, "a network that home does not list", exitTarget)

	// The consent for a second network keeps that for the first.
	runHint(t, home, hintFor(t, home, "weft doctor "+apart.addr+" "+exitTarget+":80", "does not list", "weft set"))
	seenAs(t, apart, exitTarget, rented.Addr().String())
	seenAs(t, app, exitTarget, rented.Addr().String())

	// On the exit node, an internal container needs a DNS server too, but an ordinary one bypasses nothing.
	if err := rented.ImportImage("busybox"); err != nil {
		t.Fatal(err)
	}
	sh(t, rented, `docker network create -d weft --ipam-driver weft --internal mail
		docker run -d --stop-timeout 0 --network weft --name web busybox sleep 3600
		docker run -d --stop-timeout 0 --network mail --name smtp busybox sleep 3600`)
	hintFor(t, rented, "weft doctor", "container smtp has an exit node, but cannot resolve", "--dns")
	stopsReporting(t, rented, "weft status", "container web has")
}

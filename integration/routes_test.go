package integration

import (
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	miekg "github.com/miekg/dns"

	"weft/internal/netlab"
)

// The LAN of the tests. Its gateways have the addresses .1, .2 and so on.
const (
	lanPrefix  = "192.168.1.0/24"
	lanMachine = "192.168.1.20"
)

// newLAN connects each gateway by its eth1 to a new machine, which has no route to the mesh.
func newLAN(t *testing.T, lab *netlab.Lab, gateways ...*netlab.Host) *netlab.Host {
	t.Helper()
	lan := newHosts(t, lab, netlab.HostOptions{}, "lan")[0]
	anchor, err := lan.Start("anchor", "sleep", "3600")
	if err != nil {
		t.Fatal(err)
	}

	sh(t, lan, "ip link add br0 type bridge; ip link set br0 up; ip addr add "+lanMachine+"/24 dev br0")
	for i, h := range gateways {
		sh(t, h, fmt.Sprintf("ip link add eth1 type veth peer name port%d netns %d; "+
			"ip addr add 192.168.1.%d/24 dev eth1; ip link set eth1 up", i, anchor.Pid(), i+1))
		sh(t, lan, fmt.Sprintf("ip link set port%d master br0 up", i))
	}
	serveSource(t, lan)
	reverses(t, lan, ":3000", "lan")
	return lan
}

// showsRoute waits until a host's status describes a route.
func showsRoute(t *testing.T, h *netlab.Host, text string) {
	t.Helper()
	eventually(t, 30*time.Second, h.Name()+" shows "+text, func() error {
		if out := do(t, h, "status") + "\n"; !strings.Contains(out, text) {
			return errText(out)
		}
		return nil
	})
}

func cannotConnect(t *testing.T, from doer, what, to string) {
	t.Helper()
	if got, err := sourceSeen(from, to); err == nil {
		t.Errorf("%s connects to %s, which sees %s", what, to, got)
	}
}

// isRejected waits until a connection to the LAN machine gets an ICMP error, and fails if one succeeds.
func isRejected(t *testing.T, from doer, what string) {
	t.Helper()
	eventually(t, 30*time.Second, what+" is rejected", func() error {
		got, err := sourceSeen(from, lanMachine)
		if err == nil {
			t.Fatalf("%s connects, and is seen as %s", what, got)
		}
		if errors.Is(err, syscall.EHOSTUNREACH) {
			return nil
		}
		return err
	})
}

// transfersBulk sends full-sized packets to a server of reverses, and back.
func transfersBulk(t *testing.T, from doer, to string) {
	t.Helper()
	text := strings.Repeat("a", 100_000)
	eventually(t, 30*time.Second, "a large transfer with "+to, func() error {
		got, err := asks(from, to+":3000", text)
		if err == nil && !strings.HasSuffix(got, " "+text) {
			err = fmt.Errorf("got %d bytes", len(got))
		}
		return err
	})
}

// openEcho connects to a new echo server on the LAN machine. The result makes one round trip on that connection.
func openEcho(t *testing.T, lan *netlab.Host, from doer) (echo func(limit time.Duration) error) {
	t.Helper()
	var l net.Listener
	var client net.Conn
	if err := lan.Do(func() (err error) { l, err = net.Listen("tcp4", lanMachine+":0"); return err }); err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	err := from.Do(func() (err error) { client, err = net.DialTimeout("tcp4", l.Addr().String(), time.Minute); return err })
	if err != nil {
		t.Fatal(err)
	}
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { client.Close(); server.Close() })
	go io.Copy(server, server)

	return func(limit time.Duration) error {
		client.SetDeadline(time.Now().Add(limit))
		_, sendErr := client.Write([]byte{1})
		_, err := client.Read(make([]byte, 1))
		return errors.Join(sendErr, err)
	}
}

// routeLab has a LAN behind office1 and office2, a host that accepts routes, and one that does not.
type routeLab struct {
	*netlab.Lab
	cloud, office1, office2, other, lan *netlab.Host
	app, apart, local                   *workload // local is on office1
	laptop                              *device   // a client of cloud
}

// TestRoutes reaches a LAN behind two gateways. It needs no Docker, so that it also runs on kernel WireGuard.
//
//weft:stage kernel-features
func TestRoutes(t *testing.T) {
	netlab.Require(t, "root", "bash", "busybox", "dig", "mount", "nft", "ping", "wg", "wg-quick")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "cloud", "office1", "office2", "other")
	l := &routeLab{Lab: lab, cloud: hs[0], office1: hs[1], office2: hs[2], other: hs[3]}
	l.lan = newLAN(t, lab, l.office1, l.office2)
	for _, h := range hs {
		sh(t, h, "sysctl -qw net.ipv4.ip_forward=0")
	}
	sh(t, l.office2, "nft 'add table ip filter; add chain ip filter FORWARD { type filter hook forward priority 0; policy drop; }'")

	launchMesh(t, hs[:3], "--accept-routes", "--dns-forward", "office.lan="+lanMachine)
	customize(t, l.cloud, l.office1)
	serveLANNames(t, l.lan)
	join(t, l.other, do(t, l.cloud, "token"), "--no-port-mapping", l.cloud.Addr().String())
	waitPeers(t, hs...)

	// An exposure diverts the host's own routes to the mesh.
	do(t, l.cloud, "expose")
	do(t, l.office1, "expose")
	l.app, l.apart = attachWorkload(t, l.cloud, "app"), attachApart(t, l.cloud, "apart")
	l.local = attachWorkload(t, l.office1, "local")
	l.laptop = newDevice(t, newHosts(t, lab, netlab.HostOptions{}, "laptop")[0], l.cloud)

	for _, step := range []struct {
		name string
		run  func(*testing.T)
	}{
		{"reaches the LAN", l.reaches},
		{"forwards DNS queries", l.resolves},
		{"reports a DNS server that it cannot query", l.reportsUnreachableDNSServer},
		{"accepts a listed prefix in a wider route", l.acceptsListedPrefix},
		{"serves a client in two networks", l.servesBothNetworks},
		{"works beside a VPN", l.besideVPN},
		{"forwards nothing else", l.confines},
		{"keeps the LAN out", l.keepsLANOut},
		{"survives router restarts", l.survivesRestarts},
		{"follows the LAN's carrier", l.followsCarrier},
		{"avoids a standby", l.avoidsStandby},
		{"fails over", l.failsOver},
		{"uses a relay", l.usesRelay},
		{"rejects without a gateway", l.rejects},
		{"is withdrawn", l.isWithdrawn},
	} {
		if !t.Run(step.name, step.run) {
			return
		}
	}
}

func (l *routeLab) reaches(t *testing.T) {
	if out := do(t, l.office1, "expose", "--route", lanPrefix); out != lanPrefix {
		t.Errorf("weft expose prints %q", out)
	}
	showsRoute(t, l.cloud, lanPrefix+" accepted via office1 (network weft)")
	// The gateways' tunnel does not run through the LAN, so nothing shows that they share it.
	showsRoute(t, l.office2, lanPrefix+" refused")
	confirm := hintFor(t, l.office2, "weft expose --route "+lanPrefix, "office1 already advertises", "--same-lan")
	do(t, l.office2, "expose", "--route", lanPrefix, confirm)
	l.laptop.up(t, "laptop", do(t, l.cloud, "client", "add", "laptop", "--network", "weft,"+apartSubnet))
	for _, from := range []doer{l.app, l.local, l.laptop} {
		seenAs(t, from, lanMachine, "192.168.1.1")
		transfersBulk(t, from, lanMachine)
	}

	// Replies need no access rule.
	do(t, l.cloud, "attach", "--allow", "nobody:80", l.app.container)
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	do(t, l.cloud, "attach", "--allow", "10.32.0.0/12", l.app.container)
	if out := do(t, l.office2, "doctor", "app", lanMachine+":80"); !strings.Contains(unwrapped(out), "via office1") {
		t.Errorf("weft doctor:\n%s", out)
	}

	w := attachWorkload(t, l.other, "elsewhere")
	l.app.eventuallyPings(t, w.addr, 1)
	cannotConnect(t, w, "a container on a host that accepts no routes", lanMachine)
}

// confines plays a container with NET_ADMIN, and then a host that ignores the rules.
func (l *routeLab) confines(t *testing.T) {
	serveSource(t, l.office1)
	cannotConnect(t, l.cloud, "the accepting host", lanMachine)
	cannotConnect(t, l.app, "a container", "192.168.1.1")
	if _, _, err := l.apart.Run("ip", "route", "add", lanPrefix, "via", "169.254.53.1", "dev", "ethwe"); err != nil {
		t.Fatal(err)
	}
	isRejected(t, l.apart, "another network")

	advice := hintFor(t, l.cloud, "weft doctor "+l.apart.addr+" "+lanMachine+":80", "only for weft", "weft expose")
	runHint(t, l.office1, advice)
	seenAs(t, l.apart, lanMachine, "192.168.1.1")
	do(t, l.office1, "expose", "--route", lanPrefix, "--network", "weft")
	showsRoute(t, l.cloud, "via office1 (network weft)")

	key := strings.TrimSpace(sh(t, l.office1, "wg show weftwg public-key"))
	killRouter(t, l.cloud)
	sh(t, l.cloud, "nft flush chain inet weft forward; ip route add 192.168.48.0/24 dev weftwg table 88; "+
		"wg set weftwg peer "+key+` allowed-ips "$(wg show weftwg allowed-ips | grep -F `+key+
		` | cut -f 2 | tr ' ' ,),192.168.48.0/24"`)
	if _, _, err := l.app.Run("ip", "route", "add", "192.168.48.0/24", "via", "169.254.53.1", "dev", "ethwe"); err != nil {
		t.Fatal(err)
	}

	silent := udpSink(t, l.lan, "the LAN machine", 5000)
	sendDatagram(t, l.apart, l.apart.addr, lanMachine+":5000")
	sendDatagram(t, l.app, l.app.addr, l.lan.Addr().String()+":5000")
	// This connection takes the same path, so the datagrams have been decided on once it succeeds.
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	silent()
	sh(t, l.cloud, "ip route del 192.168.48.0/24 dev weftwg table 88")
	do(t, l.cloud, "launch", "--resume")
}

func (l *routeLab) keepsLANOut(t *testing.T) {
	const spoofed = "10.32.9.9"
	sh(t, l.lan, "ip route add 10.32.0.0/12 via 192.168.1.1; ip addr add "+spoofed+"/32 dev lo; "+
		fmt.Sprintf("ip route add %v via 192.168.1.1", l.other.Addr()))
	sinks := []func(){
		udpSink(t, l.app, "app", 5000), udpSink(t, l.local, "local", 5000), udpSink(t, l.other, "another network", 5000),
	}

	for _, from := range []string{lanMachine, spoofed} {
		for _, to := range []string{l.app.addr, l.local.addr, l.other.Addr().String()} {
			sendDatagram(t, l.lan, from, to+":5000")
		}
	}
	sh(t, l.lan, fmt.Sprintf("ip route del 10.32.0.0/12; ip route del %v; ip addr del %s/32 dev lo",
		l.other.Addr(), spoofed))
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	for _, silent := range sinks {
		silent()
	}
}

func (l *routeLab) survivesRestarts(t *testing.T) {
	echo := openEcho(t, l.lan, l.app)
	monitor, err := l.app.Start("routes", "ip", "-4", "monitor", "route")
	if err != nil {
		t.Fatal(err)
	}

	// Each call waits until the monitor has printed all earlier changes.
	changes := func(marker string) string {
		eventually(t, 30*time.Second, "ip monitor prints "+marker, func() error {
			_, _, err := l.app.Run("sh", "-c", "ip route add blackhole "+marker+" && ip route del "+marker)
			if err == nil && !strings.Contains(monitor.Log(), marker) {
				err = errText(monitor.Log())
			}
			return err
		})
		return monitor.Log()
	}
	changes("192.0.2.1")
	defer func() {
		if out := changes("192.0.2.2"); strings.Contains(out, lanPrefix) {
			t.Errorf("the container's route has changed:\n%s", out)
		}
	}()

	for _, h := range []*netlab.Host{l.office1, l.cloud} {
		killRouter(t, h)
		seenAs(t, l.app, lanMachine, "192.168.1.1")
		var resolver net.Conn
		if err := l.app.Do(func() (err error) { resolver, err = net.Dial("udp", nameServer); return err }); err != nil {
			t.Fatal(err)
		}
		checkAnswer := sendOnce(t, resolver, "during-"+h.Name()+".office.lan.", miekg.TypeA, upstreamAnswer)
		do(t, h, "launch", "--resume")
		checkAnswer("a restart of " + h.Name())
		waitPeers(t, l.cloud, l.office1, l.office2, l.other)
		if err := echo(time.Minute); err != nil {
			t.Fatalf("after a restart of %s: %v", h.Name(), err)
		}
	}
	l.resolves(t)
}

func (l *routeLab) followsCarrier(t *testing.T) {
	sh(t, l.lan, "ip link set port0 down")
	seenAs(t, l.app, lanMachine, "192.168.1.2")
	showsRoute(t, l.office1, "the interface has no carrier")
	sh(t, l.lan, "ip link set port0 up")
	showsRoute(t, l.office1, lanPrefix+" advertised")
	seenAs(t, l.app, lanMachine, "192.168.1.2")
}

func (l *routeLab) failsOver(t *testing.T) {
	if err := l.office2.Kill(); err != nil {
		t.Fatal(err)
	}
	began := time.Now()
	seenAs(t, l.laptop, lanMachine, "192.168.1.1")
	t.Logf("failover took %v", time.Since(began).Round(100*time.Millisecond))
	seenAs(t, l.app, lanMachine, "192.168.1.1")
}

func (l *routeLab) usesRelay(t *testing.T) {
	if err := l.Cut(l.cloud, l.office1); err != nil {
		t.Fatal(err)
	}
	seenAs(t, l.app, lanMachine, "192.168.1.1")
	transfersBulk(t, l.app, lanMachine)
	if err := l.Heal(l.cloud, l.office1); err != nil {
		t.Fatal(err)
	}
}

func (l *routeLab) rejects(t *testing.T) {
	do(t, l.office1, "stop")
	showsRoute(t, l.cloud, "no gateway is up")
	isRejected(t, l.app, "a container")
	isRejected(t, l.laptop, "the laptop")
	do(t, l.office1, "launch", "--resume")
	seenAs(t, l.app, lanMachine, "192.168.1.1")
}

func (l *routeLab) isWithdrawn(t *testing.T) {
	const forwarding = "cat /proc/sys/net/ipv4/conf/eth1/forwarding"
	echo := openEcho(t, l.lan, l.app)
	do(t, l.office1, "hide", "--route", lanPrefix)
	if echo(time.Second) == nil {
		t.Error("an open connection outlives the route")
	}
	if out := sh(t, l.office1, forwarding+"; nft list ruleset"); out[0] != '0' || strings.Contains(out, "export") {
		t.Errorf("left on the gateway:\n%s", out)
	}

	// office2 has failed, but is still a member.
	showsRoute(t, l.cloud, "no gateway is up: office2 is unreachable\n")
	do(t, l.cloud, "evict", "office2")
	eventually(t, 30*time.Second, "the route is gone", func() error {
		inside, _, err := l.app.Run("ip", "route")
		out := inside + sh(t, l.cloud, "ip route show table all; nft list ruleset") + do(t, l.cloud, "ps")
		if strings.Contains(out, lanPrefix) || strings.Contains(out, "dns-forward") {
			return errText(out)
		}
		return err
	})

	// A gateway serves its own clients without --accept-routes.
	do(t, l.office1, "expose", "--route", lanPrefix)
	l.laptop.wgQuick(t, "down", "laptop")
	l.laptop.up(t, "office", do(t, l.office1, "client", "add", "office"))
	seenAs(t, l.laptop, lanMachine, "192.168.1.1")

	do(t, l.office1, "reset", "--force")
	if out := sh(t, l.office1, forwarding); out != "0\n" {
		t.Errorf("after a reset, forwarding is %s", out)
	}
}

// TestRoutesWithDocker checks that a routed prefix never follows a container's default route, which here would reach
// the LAN machine too.
//
//weft:stage any-docker
func TestRoutesWithDocker(t *testing.T) {
	netlab.Require(t, "root", "docker")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{Docker: true}, "cloud", "office")
	cloud, office := hs[0], hs[1]
	lan := newLAN(t, lab, office)
	serveSource(t, office)
	sh(t, cloud, fmt.Sprint("ip route add default via ", lan.Addr()))
	launchMesh(t, hs, "--accept-routes")
	for _, h := range hs {
		if err := h.ImportImage("busybox"); err != nil {
			t.Fatal(err)
		}
		sh(t, h, "iptables -P FORWARD DROP; docker run -d --name app --network weft busybox sleep 3600")
	}

	connect := func(to string) string { return " nc -w 5 " + to + " 80 </dev/null" }
	sees := func(h *netlab.Host, command, want string) {
		t.Helper()
		eventually(t, 30*time.Second, command+" prints "+want, func() error {
			if out, _ := outputOf(h, command); !strings.Contains(out, want) {
				return errText(out)
			}
			return nil
		})
	}

	fromApp, direct := "docker exec app"+connect(lanMachine), cloud.Addr().String()
	sees(cloud, fromApp, direct)
	do(t, office, "expose", "--route", lanPrefix, "--network", "weft,shop")
	sees(cloud, fromApp, "192.168.1.1")
	sees(office, fromApp, "192.168.1.1")
	// The container reaches its own host through docker_gwbridge, as before.
	sees(office, "docker exec app"+connect("192.168.1.1"), "172.")
	if got, err := sourceSeenWithin(cloud, lanMachine, 30*time.Second); got != direct {
		t.Errorf("the host's own traffic is seen as %q, %v", got, err)
	}

	customize(t, hs...)
	waitPeers(t, hs...)
	sees(cloud, fromApp, "192.168.1.1")
	filtersRouteInDockerUser(t, cloud, office, fromApp)

	// A container has the route from its first packet, even on a new network.
	for range 2 {
		out := sh(t, cloud, "docker network create -d weft --ipam-driver weft shop >/dev/null; "+
			"docker run --rm --network shop busybox sh -c 'ip route; nc -w 30 "+lanMachine+" 80'; docker network rm shop")
		if !strings.Contains(out, lanPrefix+" via 169.254.53.1") || !strings.Contains(out, "\n192.168.1.1\n") {
			t.Errorf("on the network shop:\n%s", out)
		}
	}

	// Docker's bridges are not forwarded to, even within an advertised prefix.
	const bridged = "192.168.9.9"
	sh(t, office, "docker network create --subnet 192.168.9.0/24 private; "+
		"docker run -d --network private --ip "+bridged+" -p 81:80 busybox httpd -f")
	do(t, office, "expose", "--route", "192.168.0.0/20,172.16.0.0/12")
	showsRoute(t, cloud, "192.168.0.0/20 accepted")
	showsRoute(t, cloud, "172.16.0.0/12 refused (network weft): it overlaps this host's network 172.")
	for _, to := range []string{bridged + " 80", "192.168.1.1 81"} {
		if out, err := outputOf(cloud, "docker exec app nc -w 1 "+to+" </dev/null"); err == nil {
			t.Errorf("connected to %s: %s", to, out)
		}
	}
	do(t, office, "hide", "--route", "192.168.0.0/20,172.16.0.0/12")

	reportsDockerNetworksInRoute(t, cloud, office)
	sees(cloud, fromApp, "192.168.1.1")

	do(t, office, "stop")
	showsRoute(t, cloud, "no gateway is up")
	for _, command := range []string{"status", "stop", "launch --resume"} {
		sh(t, cloud, weft+" "+command)
		if out, err := outputOf(cloud, "docker exec app nc -w 1 "+lanMachine+" 80 </dev/null"); err == nil {
			t.Errorf("after weft %s, the LAN machine sees %s", command, out)
		}
	}

	do(t, office, "launch", "--resume")
	sees(cloud, fromApp, "192.168.1.1")
	do(t, office, "hide", "--route", lanPrefix)
	sees(cloud, fromApp, direct)
}

// TestRoutesOnNodes runs both ends in node mode, with a narrow link behind the LAN.
func TestRoutesOnNodes(t *testing.T) {
	netlab.Require(t, "root", "busybox", "ping")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "cloud", "office")
	cloud, office := hs[0], hs[1]
	lan := newLAN(t, lab, office)
	do(t, cloud, "launch", "--node", "--accept-routes=private,100.64.0.0/10")
	join(t, office, do(t, cloud, "token"), "--node", cloud.Addr().String())
	app, apart := attachWorkload(t, cloud, "app"), attachApart(t, cloud, "apart")

	do(t, office, "expose", "--route", lanPrefix, "--network", apartSubnet)
	seenAs(t, apart, lanMachine, "192.168.1.1")
	transfersBulk(t, apart, lanMachine)
	cannotConnect(t, app, "another network", lanMachine)
	serveSource(t, office)
	cannotConnect(t, apart, "a container", "192.168.1.1")

	// The LAN machine is the next hop, and reports the MTU from an address outside the prefix.
	far := netip.MustParsePrefix("100.64.0.0/24")
	sh(t, lan, "sysctl -qw net.ipv4.ip_forward=1; ip link add far mtu 1000 type veth peer name end; "+
		"ip link set far up; ip link set end up; ip addr add 100.64.0.1/24 dev far")
	sh(t, office, fmt.Sprintf("ip route add %v via %s", far, lanMachine))
	do(t, office, "expose", "--route", far.String())
	seenAs(t, app, "100.64.0.1", "192.168.1.1")
	eventually(t, 30*time.Second, "the path MTU is discovered", func() error {
		if out, stderr, _ := app.Run("ping", "-c1", "-W1", "-Mdo", "-s1200", "100.64.0.7"); !strings.Contains(out+stderr, "1000") {
			return errText(out + stderr)
		}
		return nil
	})

	// A subnet that is used later can invalidate a route.
	customize(t, office)
	waitPeers(t, hs...)
	w, err := cloud.Workload("overlapping")
	if err != nil {
		t.Fatal(err)
	}
	do(t, cloud, "attach", "100.64.0.9/24", "netns:"+w.NetNSPath())
	do(t, cloud, "dns-add", "100.64.0.9", "netns:"+w.NetNSPath(), "-h", "overlapping.weft.local")
	followHint(t, office, "weft status", "overlaps the mesh's subnet", "weft hide")
}

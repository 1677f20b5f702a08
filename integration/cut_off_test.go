package integration

import (
	"net"
	"strings"
	"testing"
	"time"

	"weft/internal/netlab"
)

// campusServer is in the default range, but outside the mesh.
const campusServer = "10.40.0.53"

// newCampus returns a host whose default gateway also has the address campusServer.
func newCampus(t *testing.T, lab *netlab.Lab) (h, gateway *netlab.Host) {
	t.Helper()
	hs := newHosts(t, lab, netlab.HostOptions{}, "host2", "gateway")
	sh(t, hs[1], "ip addr add "+campusServer+" dev lo")
	sh(t, hs[0], "ip route add default via "+hs[1].Addr().String())
	return hs[0], hs[1]
}

// joinCommand returns the script with which h joins the mesh of member.
func joinCommand(t *testing.T, h, member *netlab.Host) string {
	t.Helper()
	if err := h.WriteFile("/run/token", []byte(do(t, member, "token")), 0o600); err != nil {
		t.Fatal(err)
	}
	return "weft launch --token-file /run/token"
}

func TestLaunchKeepsDNSServer(t *testing.T) {
	netlab.Require(t, "root", "dig", "dnsmasq")
	lab := newLab(t)
	member := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h, gateway := newCampus(t, lab)
	startDnsmasq(t, gateway, runDnsmasq+" --bind-interfaces --listen-address="+campusServer)
	const refusal = "would cut off the DNS server " + campusServer

	// Behind systemd-resolved's stub. The free range avoids the second server, too.
	sh(t, gateway, "ip addr add 10.64.0.53 dev lo")
	sh(t, h, `echo nameserver 127.0.0.53 >/etc/resolv.conf; mkdir -p /run/systemd/resolve
		printf 'nameserver %s\n' `+campusServer+` 10.64.0.53 >/run/systemd/resolve/resolv.conf`)
	runHint(t, h, "weft launch "+hintFor(t, h, "weft launch", refusal, "--ipalloc-range 10.80."))
	getsAnswer(t, h, "", campusServer, dnsmasqAnswer)
	do(t, h, "reset")

	sh(t, h, "rm -r /run/systemd/resolve; echo nameserver "+campusServer+" >/etc/resolv.conf")
	do(t, member, "launch")
	launch := joinCommand(t, h, member)
	runHint(t, h, hintFor(t, h, launch, refusal, "ip route add"))
	runHint(t, h, launch)
	waitPeers(t, member, h)
	getsAnswer(t, h, "", campusServer, dnsmasqAnswer)
	healthy(t, h)

	// The route is lost, as in a reboot.
	do(t, h, "stop")
	sh(t, h, "ip route del "+campusServer)
	do(t, h, "launch")
	const notice = "DNS server " + campusServer + " is unreachable"
	statusWarns(t, h, notice)
	if out, _ := outputOf(h, "weft doctor"); !strings.Contains(unwrapped(out), "--dns "+gatewayAddr) {
		t.Errorf("the hint omits what containers need on an old Docker:\n%s", out)
	}

	customize(t, h)
	followHint(t, h, "weft doctor", notice, "ip route add")
	getsAnswer(t, h, "", campusServer, dnsmasqAnswer)
	healthy(t, h)

	runHint(t, h, "weft reset")
	sh(t, h, "ip route del "+campusServer)
	runHint(t, h, launch+" --allow-overlap")
	statusWarns(t, h, notice)
	do(t, h, "expose")
	statusWarns(t, h, notice)
}

func TestHostJoinsWithResolverOnMesh(t *testing.T) {
	netlab.Require(t, "root", "dig", "dnsmasq", "nsenter")
	lab := newLab(t)
	member := newHosts(t, lab, netlab.HostOptions{}, "host1")[0]
	h, _ := newCampus(t, lab)
	do(t, member, "launch")
	resolver := attachWorkload(t, member, "resolver")
	startDnsmasq(t, member, "nsenter --net="+resolver.NetNSPath()+" "+runDnsmasq)
	sh(t, h, "echo nameserver "+resolver.addr+" >/etc/resolv.conf")

	runHint(t, h, joinCommand(t, h, member))
	waitPeers(t, member, h)
	followHint(t, h, "weft doctor", "DNS server "+resolver.addr+" is unreachable", "weft expose")
	getsAnswer(t, h, "", resolver.addr, dnsmasqAnswer)
	healthy(t, h)

	// A server on an exposed host has no name.
	server, _, _ := strings.Cut(strings.TrimSpace(do(t, member, "expose")), "/")
	startDnsmasq(t, member, runDnsmasq+" --bind-interfaces --interface=wefthost")
	getsAnswer(t, h, "", server, dnsmasqAnswer)
	sh(t, h, "echo nameserver "+server+" >/etc/resolv.conf")
	healthy(t, h)

	do(t, member, "stop")
	if out := do(t, h, "status"); strings.Contains(out, "DNS server "+server) {
		t.Errorf("a server that has replied through the mesh is taken for one outside it:\n%s", out)
	}
}

func TestUpstreamOnMesh(t *testing.T) {
	netlab.Require(t, "root", "dig", "dnsmasq", "nsenter")
	h := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")[0]
	const server = "10.40.1.53"
	const notice = "DNS server " + server + " is unreachable"
	do(t, h, "launch", "--no-port-mapping", "--dns-upstream", server+":5335")
	resolver, err := h.Workload("resolver")
	if err != nil {
		t.Fatal(err)
	}
	container := "netns:" + resolver.NetNSPath()
	do(t, h, "attach", server+"/24", container)
	do(t, h, "dns-add", server, container, "-h", "resolver.weft.local")
	startDnsmasq(t, h, "nsenter --net="+resolver.NetNSPath()+" "+runDnsmasq+" --port=5335")

	forwards := func(name string) {
		t.Helper()
		answers(t, h, "^"+dnsmasqAnswer+"$", "dig", "+short", "@"+gatewayAddr, name)
		healthy(t, h)
	}

	statusWarns(t, h, notice)
	customize(t, h)

	// The host is exposed on another network, and keeps that address and its name when it follows the hint.
	exposed := do(t, h, "expose", "-h", "office")
	runHint(t, h, hintFor(t, h, "weft doctor", notice, "weft expose")+" net:10.40.1.0/24")
	forwards("exposed.test")
	says(t, h, 20*time.Second, []string{"dns-lookup", "office"}, exposed)
	do(t, h, "hide", "net:10.40.1.0/24")
	statusWarns(t, h, notice)

	// A second server answers for the same names.
	do(t, h, "hide")
	do(t, h, "expose", "--publish", "127.0.0.1:5300:resolver:5335/udp")
	do(t, h, "set", "--dns-upstream", server+":5335,127.0.0.1:5300")
	forwards("published.test")

	do(t, h, "set", "--dns-forward", "corp.example="+server)
	statusWarns(t, h, notice)
	do(t, h, "hide", "--publish", "127.0.0.1:5300/udp")
	do(t, h, "set", "--no-dns")
	healthy(t, h)
}

// holdConnection opens a TCP connection from an address, which may be empty, to a new listener of a host.
func holdConnection(t *testing.T, client doer, from string, server *netlab.Host) (conn net.Conn) {
	t.Helper()
	var l net.Listener
	if err := server.Do(func() (err error) { l, err = net.Listen("tcp4", server.Addr().String()+":0"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })

	eventually(t, 20*time.Second, "the client connects", func() error {
		return client.Do(func() (err error) {
			d := net.Dialer{Timeout: time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			conn, err = d.Dial("tcp4", l.Addr().String())
			return err
		})
	})
	t.Cleanup(func() { conn.Close() })
	return conn
}

func TestLaunchKeepsTCPPeer(t *testing.T) {
	netlab.Require(t, "root")
	h, gateway := newCampus(t, newLab(t))
	// The gateway stays connected, as an SSH client does.
	holdConnection(t, gateway, campusServer, h)

	const refusal = "would cut off the TCP peer " + campusServer + "\n"
	const anyway = "--allow-overlap"
	refused(t, h, []string{"launch"}, refusal, anyway)
	runHint(t, h, hintFor(t, h, "weft launch", refusal, "ip route add"))

	// Containers cannot use that route, so it still prevents the creation of a mesh.
	refused(t, h, []string{"launch"}, "route to "+campusServer+"/32", "--ipalloc-range 10.64.0.0/12", anyway)
	runHint(t, h, "weft launch "+anyway)
	holdConnection(t, gateway, campusServer, h)
	healthy(t, h)

	do(t, h, "reset")
	sh(t, h, "ip route del "+campusServer)
	// A node launches anyway, because its TCP peer might be a Service.
	do(t, h, "launch", "--node")
}

// The first host waits for the second one, which starts only after the administrator has logged out.
func TestBootstrapRefusalOutlastsLogout(t *testing.T) {
	netlab.Require(t, "root", "ss")
	h, gateway := newCampus(t, newLab(t))
	launch := "echo a-password-of-sufficient-length | weft launch --password-file - " +
		h.Addr().String() + " " + gateway.Addr().String()

	login := holdConnection(t, gateway, campusServer, h)
	runHint(t, h, launch)
	login.Close()
	stopsReporting(t, h, "ss -Htn state established", campusServer)

	runHint(t, gateway, launch)
	const refusal = "would cut off the TCP peer " + campusServer
	free := hintFor(t, h, "weft status", refusal, "--ipalloc-range 10.64.")

	runHint(t, h, hintFor(t, h, "weft status", refusal, "weft stop"))
	runHint(t, h, launch+" "+free)
	eventually(t, 30*time.Second, "the second host joins", func() error {
		_, _, err := gateway.Run(weft, "expose")
		return err
	})
	holdConnection(t, gateway, campusServer, h)
}

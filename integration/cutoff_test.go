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
	runHint(t, h, hintFor(t, h, "weft launch", refusal, "weft launch --ipalloc-range 10.80."))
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
	followHint(t, h, "weft doctor", notice, "ip route add")
	getsAnswer(t, h, "", campusServer, dnsmasqAnswer)
	healthy(t, h)

	do(t, h, "reset")
	sh(t, h, "ip route del "+campusServer)
	runHint(t, h, launch+" --allow-overlap")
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
}

// holdConnection opens a TCP connection from an address, which may be empty, to a new listener of a host.
func holdConnection(t *testing.T, client doer, from string, server *netlab.Host) {
	t.Helper()
	var l net.Listener
	if err := server.Do(func() (err error) { l, err = net.Listen("tcp4", server.Addr().String()+":0"); return err }); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { l.Close() })
	eventually(t, 20*time.Second, "the client connects", func() error {
		return client.Do(func() error {
			d := net.Dialer{Timeout: time.Second, LocalAddr: &net.TCPAddr{IP: net.ParseIP(from)}}
			conn, err := d.Dial("tcp4", l.Addr().String())
			if err == nil {
				t.Cleanup(func() { conn.Close() })
			}
			return err
		})
	})
}

func TestLaunchKeepsTCPPeer(t *testing.T) {
	netlab.Require(t, "root", "ss")
	h, gateway := newCampus(t, newLab(t))

	// A pod's connection to the host outlives a reset, and must not prevent the next launch.
	do(t, h, "launch", "--node")
	pod := attachWorkload(t, h, "pod")
	if _, stderr, err := pod.Run("ip", "route", "replace", "default", "via", gatewayAddr); err != nil {
		t.Fatal(err, stderr)
	}
	holdConnection(t, pod, "", h)
	do(t, h, "reset", "--force")
	if sockets := sh(t, h, "ss -Htn state established"); !strings.Contains(sockets, pod.addr) {
		t.Fatalf("the connection has ended, so the launch would prove nothing:\n%s", sockets)
	}
	do(t, h, "launch")
	do(t, h, "reset")

	holdConnection(t, gateway, campusServer, h) // as an SSH client does
	runHint(t, h, hintFor(t, h, "weft launch", "would cut off the TCP peer "+campusServer+"\n", "ip route add"))
	do(t, h, "launch")
	holdConnection(t, gateway, campusServer, h)
	healthy(t, h)

	do(t, h, "reset")
	sh(t, h, "ip route del "+campusServer)
	do(t, h, "launch", "--node") // whose peer might be a Service
}

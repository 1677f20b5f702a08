package integration

import (
	"fmt"
	"io"
	"net"
	"net/netip"
	"strings"
	"syscall"
	"testing"
	"time"

	"weft/internal/netlab"
)

// A server on loopback sees containers as localhost only on request, over both protocols and IP versions.
//
//weft:stage kernel-features
func TestImportSource(t *testing.T) {
	netlab.Require(t, "root", "dig")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")
	launchMesh(t, hs)
	h, client := hs[0], attachWorkload(t, hs[0], "client")
	tellSource(t, h, "127.0.0.1:81")
	tellSource(t, h, "[::1]:82")
	imports := []string{"expose", "--import", "db:81,db:81/udp,db:82,db:82:[::1]:82/udp"}
	db := do(t, h, imports...)

	sees := func(ipv4, ipv6 string) {
		t.Helper()
		isSeenFrom(t, client, db+":81", ipv4)
		isSeenFrom(t, client, db+":82", ipv6)
	}
	sees("169.254.0.0/16", "fd00::/8")

	do(t, h, append(imports, "--loopback-source")...)
	restartRouters(t, syscall.SIGKILL, 0, h)
	do(t, h, imports...)
	sees("127.0.0.1/32", "::1/128")
	outputHas(t, h, []string{"status"}, "(--loopback-source)")

	do(t, h, append(imports, "--loopback-source=false")...)
	sees("169.254.0.0/16", "fd00::/8")
}

// Rules against spoofing drop the source from which an import connects to a server on loopback.
func TestHintForBlockedImport(t *testing.T) {
	netlab.Require(t, "root", "dig", "iptables")
	hs := newHosts(t, newLab(t), netlab.HostOptions{}, "host1")
	launchMesh(t, hs)
	h := hs[0]
	attachWorkload(t, h, "client")
	tellSource(t, h, "127.0.0.1:81")
	db := do(t, h, "expose", "--import", "db:80:localhost:81")

	sh(t, h, "iptables -A INPUT -s 169.254.0.0/16 -j DROP; iptables -A OUTPUT -o lo -d 169.254.0.0/16 -j DROP")
	namesCause(t, h, "", false, "the import db:80 cannot reach its server localhost:81: it connects from 169.254.53.1")
	followHint(t, h, "weft doctor client db:80", "firewall blocks", "iptables -I")
	namesCause(t, h, "--strict", true)

	sh(t, h, "iptables -I INPUT -p tcp --dport 81 -j DROP")
	namesCause(t, h, "client "+db+":80", false, "cannot reach its server localhost:81: no answer")
}

// Only private clients of a published port look private, to a backend on either host, even with access rules.
//
//weft:stage kernel-features
func TestPublishSource(t *testing.T) {
	netlab.Require(t, "root", "dig")
	lab := newLab(t)
	hs := newHosts(t, lab, netlab.HostOptions{}, "host1", "host2")
	launchMesh(t, hs)
	gateway, client := hs[0], hs[1]
	sh(t, gateway, "ip address add 203.0.113.1/24 dev eth0")
	sh(t, client, "ip address add 203.0.113.2/24 dev eth0")
	public, private := "203.0.113.1", gateway.Addr().String()
	const translated, mesh = "192.175.48.200/32", "10.32.0.0/12"

	near, far := attachWorkload(t, gateway, "near"), attachWorkload(t, client, "far")
	tellSource(t, near, "0.0.0.0:80")
	tellSource(t, far, "0.0.0.0:80")
	do(t, gateway, "expose", "--publish", "81:near:80,81:near:80/udp,82:far:80,82:far:80/udp")
	do(t, gateway, "expose", "--publish", "83:far:80,83:far:80/udp", "--private-source")
	eventually(t, 30*time.Second, "host2 knows of the published ports", func() error {
		_, _, err := client.Run("nft", "list", "chain", "inet", "weft-services", "public-source")
		return err
	})

	check := func() {
		t.Helper()
		for _, port := range []string{":81", ":82"} {
			isSeenFrom(t, client, public+port, translated)
			isSeenFrom(t, client, private+port, mesh)
		}
		isSeenFrom(t, client, public+":83", mesh)
	}
	check()

	// With bridge netfilter, which Docker may enable, a translated reply to the same host is bridged instead of routed.
	sh(t, gateway, "sysctl -eqw net.bridge.bridge-nf-call-iptables=1")
	check()

	serveUDPName(t, far, "0.0.0.0:53", "far")
	do(t, gateway, "expose", "--publish", "84:far:53/udp")
	udpAnswers(t, udpClient(t, client, public+":84"), "far", strings.Repeat("fragmented", 800))

	// An IPv6 client is translated too.
	sh(t, gateway, "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0; ip address add 2001:db8::1/64 dev eth0 nodad")
	sh(t, client, "sysctl -qw net.ipv6.conf.eth0.disable_ipv6=0; ip address add 2001:db8::2/64 dev eth0 nodad")
	isSeenFrom(t, client, "[2001:db8::1]:82", translated)

	// So is a client of an exposed host, whether the port has its name or its address.
	exposed := do(t, client, "expose", "-h", "box")
	tellSource(t, client, "0.0.0.0:90")
	do(t, gateway, "expose", "--publish", "85:box:90,85:box:90/udp")
	isSeenFrom(t, client, public+":85", translated)
	do(t, gateway, "expose", "--publish", "85:"+exposed+":90,85:"+exposed+":90/udp")
	isSeenFrom(t, client, public+":85", translated)
	do(t, gateway, "hide", "--publish", "85,85/udp")

	// Only weft's own server answers with authority.
	if out, _, _ := far.Run("dig", "@169.254.53.1", "-x", "192.175.48.200"); !strings.Contains(out, "flags: qr aa") {
		t.Errorf("the reverse name of public clients is not answered locally:\n%s", out)
	}
	checkDoctorFindsLostPublicClients(t, far)

	do(t, gateway, "attach", "--allow", "published:80,published:80/udp", near.container)
	do(t, client, "attach", "--allow", "published:80,published:80/udp", far.container)
	restartRouters(t, syscall.SIGKILL, 0, hs...)
	check()

	if status := do(t, gateway, "status"); strings.Contains(status, "look private") ||
		!strings.Contains(status, "83 -> far:80 (--private-source)") {
		t.Errorf("weft status should show the flag of port 83, and name no backend:\n%s", status)
	}
}

// checkDoctorFindsLostPublicClients breaks and repairs the firewall and the routing of a server on TCP port 80.
func checkDoctorFindsLostPublicClients(t *testing.T, server *workload) {
	t.Helper()
	const firewall = "nft 'table ip own { chain in { type filter hook input priority 0; %s; }; }'"
	for _, step := range []struct{ script, want string }{
		{fmt.Sprintf(firewall, "tcp dport 80 ip saddr != { 10.0.0.0/8, 250.0.0.0/8 } drop"), "that address on TCP 80"},
		{"ip rule add pref 9 to 192.175.48.0/24 unreachable", "does not route that address"},
		{"ip rule del pref 9; nft insert rule ip own in ip saddr 192.175.48.200 accept", ""},
	} {
		if _, stderr, err := server.Run("sh", "-ec", step.script); err != nil {
			t.Fatalf("%s: %v: %s", step.script, err, stderr)
		}
		out := do(t, server.host, "doctor", server.addr)
		if strings.Contains(out, "public clients") != (step.want != "") || !strings.Contains(out, step.want) {
			t.Errorf("after %s, doctor should find %q:\n%s", step.script, step.want, out)
		}
	}
}

// tellSource answers each TCP connection and each datagram with the address from which it has come.
func tellSource(t *testing.T, at doer, listen string) {
	t.Helper()
	var tcp net.Listener
	var udp net.PacketConn
	err := at.Do(func() (err error) {
		if tcp, err = net.Listen("tcp", listen); err == nil {
			udp, err = net.ListenPacket("udp", listen)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { tcp.Close(); udp.Close() })

	go func() {
		for c, err := tcp.Accept(); err == nil; c, err = tcp.Accept() {
			_, _ = c.Read([]byte{0})
			_, _ = io.WriteString(c, c.RemoteAddr().String())
			c.Close()
		}
	}()
	go func() {
		buf := []byte{0}
		for _, from, err := udp.ReadFrom(buf); err == nil; _, from, err = udp.ReadFrom(buf) {
			_, _ = udp.WriteTo([]byte(from.String()), from)
		}
	}()
}

// isSeenFrom waits until the server of tellSource answers over TCP and UDP, and checks the source that it has seen.
func isSeenFrom(t *testing.T, client doer, server, want string) {
	t.Helper()
	for _, network := range []string{"tcp", "udp"} {
		var source netip.AddrPort
		eventually(t, 30*time.Second, fmt.Sprint(server, " answers over ", network), func() error {
			return client.Do(func() error {
				c, err := net.DialTimeout(network, server, stretched(2*time.Second))
				if err != nil {
					return err
				}
				defer c.Close()

				_ = c.SetDeadline(time.Now().Add(stretched(2 * time.Second)))
				_, _ = c.Write([]byte{0}) // after a failure, Read fails too
				buf := make([]byte, 100)
				n, err := c.Read(buf)
				if err == nil {
					source, err = netip.ParseAddrPort(string(buf[:n]))
				}
				return err
			})
		})
		if !netip.MustParsePrefix(want).Contains(source.Addr()) {
			t.Errorf("through %s/%s, the server sees %v, want %s", server, network, source, want)
		}
	}
}

package integration

import (
	"fmt"
	"io"
	"net"
	"net/netip"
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

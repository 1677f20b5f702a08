package forwarder

import (
	"net"
	"net/netip"
	"os"
	"syscall"
	"testing"
)

func TestPublicClientsNeedPublicSource(t *testing.T) {
	var port forwardedPort
	port.sent.Store(&BackendList{MarkPublic: true})
	for want, clients := range map[bool][]string{
		true: {"203.0.113.9", "::ffff:203.0.113.9", "2001:db8::1", "100.128.0.1", "172.32.0.1"},
		false: {
			"10.0.0.1", "172.16.0.1", "::ffff:192.168.1.1", "127.0.0.2", "169.254.53.1", "100.64.0.1", "::ffff:100.127.0.1",
			"::1", "fd00::1", "fe80::1%eth0",
		},
	} {
		for _, client := range clients {
			if got := port.needsPublicSource(netip.MustParseAddr(client)); got != want {
				t.Errorf("%s counts as public: %v, want %v", client, got, want)
			}
		}
	}
}

// Only a socket that is about to connect to loopback gets another source. These sockets never connect.
func TestLoopbackSourceIsAvoided(t *testing.T) {
	ipv4Only := []netip.Addr{netip.MustParseAddr("127.0.0.9"), {}}
	for name, tt := range map[string]struct {
		sources      []netip.Addr
		server, want string // want is empty for an error
	}{
		"loopback":                {ipv4Only, "127.0.1.1:80", "127.0.0.9"},
		"the unspecified address": {ipv4Only, "0.0.0.0:80", "127.0.0.9"},
		"another machine":         {ipv4Only, "192.0.2.1:80", "0.0.0.0"},
		"no sources":              {nil, "127.0.0.1:80", "0.0.0.0"},
		"no IPv6 source yet":      {ipv4Only, "[::1]:80", ""},
		"an unresolved name":      {ipv4Only, "localhost:80", ""},
		"a source that fails":     {[]netip.Addr{{}, netip.IPv6Loopback()}, "[::1]:80", ""}, // the socket is for IPv4
	} {
		fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
		if err != nil {
			t.Fatal(err)
		}
		socket := os.NewFile(uintptr(fd), "socket")
		t.Cleanup(func() { _ = socket.Close() })
		raw, err := socket.SyscallConn()
		if err != nil {
			t.Fatal(err)
		}

		got := ""
		if err = (BackendList{Sources: tt.sources}).AvoidLoopbackSource("tcp", tt.server, raw); err == nil {
			bound, _ := syscall.Getsockname(fd)
			got = netip.AddrFrom4(bound.(*syscall.SockaddrInet4).Addr).String()
		}
		if got != tt.want {
			t.Errorf("%s: the source is %q (%v), want %q", name, got, err, tt.want)
		}
	}
}

// Many servers trust localhost, so the server of an import must see another source.
func TestImportDoesNotComeFromLocalhost(t *testing.T) {
	server, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()

	var port forwardedPort
	source := netip.MustParseAddr("127.0.0.9")
	port.sent.Store(&BackendList{Sources: []netip.Addr{source, {}}})
	conn, err := port.importDialer().DialContext(t.Context(), "tcp", server.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	if got := conn.LocalAddr().(*net.TCPAddr).IP.String(); got != source.String() {
		t.Errorf("the source is %s, want %s", got, source)
	}
}

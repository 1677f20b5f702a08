package forwarder

import (
	"errors"
	"net"
	"net/netip"
	"syscall"

	"golang.org/x/sys/unix"

	"weft/internal/prefixes"
	"weft/internal/sockfd"
)

// needsPublicSource reports whether a client of a published port must not look private to the backend.
func (p *forwardedPort) needsPublicSource(client netip.Addr) bool {
	a := client.Unmap()
	private := prefixes.IsPrivate(a) || a.IsLoopback() || a.IsLinkLocalUnicast()
	return !private && p.sent.Load().MarkPublic
}

// importDialer returns the dialer for the server of an import.
func (p *forwardedPort) importDialer() *net.Dialer {
	return &net.Dialer{Timeout: dialTimeout, Control: p.sent.Load().AvoidLoopbackSource}
}

// AvoidLoopbackSource binds a socket to one of b.Sources if it is about to connect to loopback, because many servers
// trust localhost. It judges the resolved address: a host's own name, for example, often means 127.0.1.1.
func (b BackendList) AvoidLoopbackSource(network, address string, conn syscall.RawConn) error {
	to, err := netip.ParseAddrPort(address)
	server := to.Addr()
	viaLoopback := server.IsLoopback() || server.IsUnspecified()
	if err != nil || b.Sources == nil || !viaLoopback {
		return err
	}

	var source unix.Sockaddr
	switch {
	case server.Is4():
		source = &unix.SockaddrInet4{Addr: b.Sources[0].As4()}
	case b.Sources[1].IsValid():
		source = &unix.SockaddrInet6{Addr: b.Sources[1].As16()}
	default:
		return errors.New("this host has no control address yet")
	}

	bind := sockfd.Control(func(fd int) error {
		// Otherwise bind would choose the port, and could reuse none that is in TIME_WAIT.
		_ = unix.SetsockoptInt(fd, unix.SOL_IP, unix.IP_BIND_ADDRESS_NO_PORT, 1)
		return unix.Bind(fd, source)
	})
	return bind(network, address, conn)
}

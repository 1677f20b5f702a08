package mesh

import (
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// controlSocket sets socket options. Inside the tunnel it sets IPV6_FREEBIND (ipv6(7)), because the control
// address may be added after the socket is created, and disappears briefly when weftwg is recreated.
func controlSocket(a netip.Addr) func(network, address string, c syscall.RawConn) error {
	return func(network, _ string, c syscall.RawConn) error {
		var err error
		if e := c.Control(func(fd uintptr) {
			if inTunnel(a) {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_FREEBIND, 1)
			}
			if err == nil && strings.HasPrefix(network, "tcp") {
				err = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG, maxSegment)
			}
		}); e != nil {
			return e
		}
		return err
	}
}

// kernelRTT returns the kernel's estimate of a connection's RTT (TCP_INFO in tcp(7)), or 0 if it has none.
func kernelRTT(c *net.TCPConn) (rtt time.Duration) {
	raw, err := c.SyscallConn()
	if err != nil {
		return 0
	}

	// Control fails only if c is closed.
	_ = raw.Control(func(fd uintptr) {
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			rtt = time.Duration(info.Rtt) * time.Microsecond
		}
	})
	return rtt
}

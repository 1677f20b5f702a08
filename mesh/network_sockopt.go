package mesh

import (
	"net"
	"net/netip"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// controlSocket sets socket options. Inside the tunnel it sets IPV6_FREEBIND (ipv6(7)), because the control
// address may be added after the socket is created, and disappears briefly when weftwg is recreated.
func controlSocket(a netip.Addr) func(network, address string, c syscall.RawConn) error {
	freeBind := sockfd.SetInt(unix.IPPROTO_IPV6, unix.IPV6_FREEBIND, 1)
	limitSegments := sockfd.SetInt(unix.IPPROTO_TCP, unix.TCP_MAXSEG, maxSegment)

	return func(network, address string, c syscall.RawConn) (err error) {
		if inTunnel(a) {
			err = freeBind(network, address, c)
		}
		if err == nil && strings.HasPrefix(network, "tcp") {
			err = limitSegments(network, address, c)
		}
		return err
	}
}

// kernelRTT returns the kernel's estimate of a connection's RTT (TCP_INFO in tcp(7)), or 0 if it has none.
func kernelRTT(c *net.TCPConn) (rtt time.Duration) {
	// After an error, rtt stays 0.
	_ = sockfd.Do(c, func(fd int) error {
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		if err == nil {
			rtt = time.Duration(info.Rtt) * time.Microsecond
		}
		return err
	})
	return rtt
}

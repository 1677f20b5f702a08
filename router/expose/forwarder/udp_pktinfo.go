package forwarder

import (
	"errors"
	"net/netip"
	"os"
	"syscall"

	"golang.org/x/sys/unix"
)

// A UDP socket on the wildcard address replies from the address that the routing table prefers, and a client that
// sent to another address of the host discards that reply. IP_PKTINFO (see ip(7) and ipv6(7)) reports the
// destination of each datagram and sets the source of each reply.

// pktinfoSize is the space for the control messages of a datagram. IPv4 on a dual-stack socket has both kinds.
var pktinfoSize = unix.CmsgSpace(unix.SizeofInet4Pktinfo) + unix.CmsgSpace(unix.SizeofInet6Pktinfo)

// ReportDestinations is a net.ListenConfig.Control function that enables the messages that destinationOf reads.
func ReportDestinations(network, _ string, c syscall.RawConn) error {
	var v4, v6 error
	err := c.Control(func(fd uintptr) {
		v4 = unix.SetsockoptInt(int(fd), unix.IPPROTO_IP, unix.IP_PKTINFO, 1)
		// "udp6" includes dual-stack sockets.
		if network == "udp6" {
			v6 = unix.SetsockoptInt(int(fd), unix.IPPROTO_IPV6, unix.IPV6_RECVPKTINFO, 1)
		}
	})
	return os.NewSyscallError("setsockopt", errors.Join(err, v4, v6))
}

// destinationOf returns the address that a datagram was sent to, and whether that is a unicast address.
func destinationOf(control []byte) (to netip.Addr, unicast bool) {
	for len(control) >= unix.SizeofCmsghdr {
		h, data, rest, err := unix.ParseOneSocketControlMessage(control)
		switch {
		case err != nil:
			return to, false
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			// ipi_spec_dst is the local address. It differs from ipi_addr for broadcast and multicast.
			local, header := [4]byte(data[4:]), [4]byte(data[8:])
			return netip.AddrFrom4(header), local == header
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			// An IPv4 datagram on a dual-stack socket has both messages, and only the IPv4 one identifies a broadcast.
			// So the search continues.
			to = netip.AddrFrom16([16]byte(data))
		}
		control = rest
	}
	return to, to.IsValid() && !to.IsMulticast()
}

// sourceControl returns the control message that sends a datagram from a local address.
func sourceControl(from netip.Addr) []byte {
	if from.Is4() {
		return unix.PktInfo4(&unix.Inet4Pktinfo{Spec_dst: from.As4()})
	}
	return unix.PktInfo6(&unix.Inet6Pktinfo{Addr: from.As16()})
}

// Package udpmsg holds the UDP offloads and control messages that both userspace datapaths use.
package udpmsg

import (
	"encoding/binary"
	"net/netip"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// MaxSegments is the maximum number of packets in one GSO or GRO message (UDP_MAX_SEGMENTS).
	MaxSegments = 64
	// MaxPayload is the maximum payload of a UDP datagram over IPv4.
	MaxPayload = 65535 - 20 - 8
)

// EnableOffloads enables GRO on a socket if the kernel supports it, and reports whether GSO and GRO can be used.
func EnableOffloads(fd int) (gso, gro bool) {
	// A kernel that can report this option supports GSO.
	_, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_SEGMENT)
	gso = err == nil

	_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 1)
	on, err := unix.GetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO)
	gro = err == nil && on == 1
	// Before Linux 5.12, GRO cannot be queried and is buggy.
	if !gro {
		_ = unix.SetsockoptInt(fd, unix.IPPROTO_UDP, unix.UDP_GRO, 0)
	}
	return gso, gro
}

// AppendSource appends a control message that sets the source address. It leaves the interface to the kernel,
// because the route may have changed.
func AppendSource(b []byte, src netip.Addr) []byte {
	if src.Is4() {
		var info [unix.SizeofInet4Pktinfo]byte
		copy(info[4:], src.AsSlice()) // ipi_spec_dst
		return appendControl(b, unix.IPPROTO_IP, unix.IP_PKTINFO, info[:])
	}
	var info [unix.SizeofInet6Pktinfo]byte
	copy(info[:], src.AsSlice()) // ipi6_addr
	return appendControl(b, unix.IPPROTO_IPV6, unix.IPV6_PKTINFO, info[:])
}

// AppendSegmentSize appends a control message that makes the kernel split the payload into packets of size bytes.
func AppendSegmentSize(b []byte, size int) []byte {
	var data [2]byte
	binary.NativeEndian.PutUint16(data[:], uint16(size))
	return appendControl(b, unix.IPPROTO_UDP, unix.UDP_SEGMENT, data[:])
}

// appendControl appends a control message; see cmsg(3).
func appendControl(b []byte, level, typ int32, data []byte) []byte {
	at := len(b)
	b = append(b, make([]byte, unix.CmsgSpace(len(data)))...)
	h := (*unix.Cmsghdr)(unsafe.Pointer(&b[at]))
	h.Level, h.Type = level, typ
	h.SetLen(unix.CmsgLen(len(data)))
	copy(b[at+unix.CmsgLen(0):], data)
	return b
}

// ParseControl returns a received message's destination address and its GRO segment size, which is 0 for a single
// packet. The address is 4 or 16 bytes of control, or nil if the kernel has not reported it.
func ParseControl(control []byte) (to []byte, size int) {
	for len(control) >= unix.SizeofCmsghdr {
		// The headers are read in place, because this runs for every message: see cmsg(3).
		h := (*unix.Cmsghdr)(unsafe.Pointer(&control[0]))
		n := int(h.Len)
		if n < unix.SizeofCmsghdr || n > len(control) {
			break
		}

		data := control[unix.CmsgLen(0):n]
		switch {
		case h.Level == unix.IPPROTO_IP && h.Type == unix.IP_PKTINFO && len(data) >= unix.SizeofInet4Pktinfo:
			to = data[4:8] // ipi_spec_dst
		case h.Level == unix.IPPROTO_IPV6 && h.Type == unix.IPV6_PKTINFO && len(data) >= unix.SizeofInet6Pktinfo:
			to = data[:16] // ipi6_addr
		case h.Level == unix.IPPROTO_UDP && h.Type == unix.UDP_GRO && len(data) >= 4:
			size = int(binary.NativeEndian.Uint32(data))
		}

		// Each control message is padded, except perhaps the last.
		control = control[min(unix.CmsgSpace(len(data)), len(control)):]
	}
	return to, size
}

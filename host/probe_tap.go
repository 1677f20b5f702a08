package host

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
)

// tap is a packet socket on the host's end of a container's veth pair. It receives the TCP SYNs and
// resets of one port, in both directions.
type tap struct {
	file  *os.File
	index int
}

// segment is a TCP segment without data.
type segment struct {
	from, to netip.AddrPort
	flags    byte
}

const (
	flagSYN = 0x02
	flagRST = 0x04
	// headerSize is the size of an IPv4 or TCP header without options.
	headerSize = 20
)

func openTap(veth string, port uint16) (_ *tap, err error) {
	l, err := rtnl.FindLink(rtnl.Host, veth)
	if l == nil {
		return nil, errors.Join(err, fmt.Errorf("watch interface %s: %w", veth, syscall.ENODEV))
	}
	// With protocol 0 nothing is queued until the filter is attached and the socket is bound.
	fd, err := unix.Socket(unix.AF_PACKET, unix.SOCK_DGRAM|unix.SOCK_CLOEXEC|unix.SOCK_NONBLOCK, 0)
	if err != nil {
		return nil, fmt.Errorf("open packet socket: %w", err)
	}
	filter := handshakeFilter(port)
	err = unix.SetsockoptSockFprog(fd, unix.SOL_SOCKET, unix.SO_ATTACH_FILTER,
		&unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]})
	if err == nil { // only ETH_P_ALL sees frames before the bridge takes them
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: etherType(unix.ETH_P_ALL), Ifindex: l.Attrs().Index})
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("watch interface %s: %w", veth, err)
	}
	return &tap{os.NewFile(uintptr(fd), veth), l.Attrs().Index}, nil
}

// etherType converts to network byte order.
func etherType(t uint16) uint16 {
	return binary.NativeEndian.Uint16(binary.BigEndian.AppendUint16(nil, t))
}

// handshakeFilter is a classic BPF program that accepts SYNs and resets from or to a port.
func handshakeFilter(port uint16) []unix.SockFilter {
	const equals = unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K
	return []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_ABS, K: 9}, // IP protocol
		{Code: equals, K: unix.IPPROTO_TCP, Jf: 8},
		{Code: unix.BPF_LDX | unix.BPF_B | unix.BPF_MSH},       // length of the IP header
		{Code: unix.BPF_LD | unix.BPF_B | unix.BPF_IND, K: 13}, // TCP flags
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: flagSYN | flagRST, Jf: 5},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 0}, // source port
		{Code: equals, K: uint32(port), Jt: 2},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 2}, // destination port
		{Code: equals, K: uint32(port), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxHeaders},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
}

// maxHeaders is how many bytes of a packet a tap reads: the longest IPv4 header and a TCP header.
const maxHeaders = 60 + headerSize

func (t *tap) close() { t.file.Close() }

// read passes segments to f until it returns true or the deadline passes.
func (t *tap) read(deadline time.Time, f func(segment) (done bool)) error {
	if err := t.file.SetReadDeadline(deadline); err != nil {
		return err
	}
	for packet := make([]byte, maxHeaders); ; {
		n, err := t.file.Read(packet)
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return nil
		}
		if err != nil {
			return err
		}
		if s, ok := parseSegment(packet[:n]); ok && f(s) {
			return nil
		}
	}
}

// send sends a segment to the container's interface, which has the given MAC.
func (t *tap) send(mac net.HardwareAddr, s segment, seq uint32) error {
	to := unix.SockaddrLinklayer{Protocol: etherType(unix.ETH_P_IP), Ifindex: t.index, Halen: 6}
	copy(to.Addr[:], mac)
	raw, err := t.file.SyscallConn()
	if err != nil {
		return err
	}
	controlErr := raw.Control(func(fd uintptr) { err = unix.Sendto(int(fd), s.packet(seq), 0, &to) })
	return errors.Join(controlErr, err)
}

// parseSegment reads the headers of an IPv4 packet that carries TCP.
func parseSegment(packet []byte) (segment, bool) {
	if len(packet) < headerSize || packet[0]>>4 != 4 || packet[9] != unix.IPPROTO_TCP {
		return segment{}, false
	}
	start := int(packet[0]&0x0f) * 4
	if start < headerSize || len(packet) < start+headerSize {
		return segment{}, false
	}
	tcp := packet[start:]
	return segment{
		from:  netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[nft.Saddr:])), binary.BigEndian.Uint16(tcp)),
		to:    netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[nft.Daddr:])), binary.BigEndian.Uint16(tcp[2:])),
		flags: tcp[13],
	}, true
}

// packet encodes the segment as an IPv4 packet (RFC 791, RFC 9293).
func (s segment) packet(seq uint32) []byte {
	p := make([]byte, 2*headerSize)
	ip, tcp := p[:headerSize], p[headerSize:]
	ip[0], ip[3], ip[8], ip[9] = 0x45, byte(len(p)), 64, unix.IPPROTO_TCP
	copy(ip[nft.Saddr:], s.from.Addr().AsSlice())
	copy(ip[nft.Daddr:], s.to.Addr().AsSlice())
	binary.BigEndian.PutUint16(ip[10:], internetChecksum(ip, 0))
	binary.BigEndian.PutUint16(tcp, s.from.Port())
	binary.BigEndian.PutUint16(tcp[2:], s.to.Port())
	binary.BigEndian.PutUint32(tcp[4:], seq)
	tcp[12], tcp[13], tcp[14] = headerSize/4<<4, s.flags, 0xff // data offset, flags, window
	// The pseudo-header consists of both addresses, the protocol and the length.
	binary.BigEndian.PutUint16(tcp[16:], internetChecksum(p[nft.Saddr:], unix.IPPROTO_TCP+headerSize))
	return p
}

// internetChecksum implements RFC 1071 for an even number of bytes.
func internetChecksum(b []byte, sum uint32) uint16 {
	for ; len(b) > 0; b = b[2:] {
		sum += uint32(binary.BigEndian.Uint16(b))
	}
	for sum > 0xffff {
		sum = sum>>16 + sum&0xffff
	}
	return ^uint16(sum)
}

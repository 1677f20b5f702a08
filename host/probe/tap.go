package probe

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
	"weft/internal/checksum"
	"weft/internal/sockfd"
)

// Tap is a packet socket on the host's end of a container's veth pair. It receives the TCP SYNs and
// resets of one port, in both directions.
type Tap struct {
	file  *os.File
	Index int // of the interface
}

// Segment is a TCP segment without data.
type Segment struct {
	From, To netip.AddrPort
	Flags    byte
}

// HeaderSize is the size of an IPv4 or TCP header without options.
const HeaderSize = 20

// OpenTap opens a tap for a port on an interface.
func OpenTap(veth string, port uint16) (_ *Tap, err error) {
	link, err := rtnl.FindLink(rtnl.Host, veth)
	if link == nil {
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
	// Only ETH_P_ALL sees frames before the bridge takes them.
	if err == nil {
		err = unix.Bind(fd, &unix.SockaddrLinklayer{Protocol: EtherType(unix.ETH_P_ALL), Ifindex: link.Attrs().Index})
	}
	if err != nil {
		unix.Close(fd)
		return nil, fmt.Errorf("watch interface %s: %w", veth, err)
	}
	return &Tap{os.NewFile(uintptr(fd), veth), link.Attrs().Index}, nil
}

// EtherType converts to network byte order.
func EtherType(t uint16) uint16 {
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
		{Code: unix.BPF_JMP | unix.BPF_JSET | unix.BPF_K, K: nft.FlagSYN | nft.FlagRST, Jf: 5},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 0}, // source port
		{Code: equals, K: uint32(port), Jt: 2},
		{Code: unix.BPF_LD | unix.BPF_H | unix.BPF_IND, K: 2}, // destination port
		{Code: equals, K: uint32(port), Jf: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: maxHeaders},
		{Code: unix.BPF_RET | unix.BPF_K},
	}
}

// maxHeaders is how many bytes of a packet a tap reads: the longest IPv4 header and a TCP header.
const maxHeaders = 60 + HeaderSize

// Close closes the socket.
func (t *Tap) Close() { t.file.Close() }

// readSegments passes segments to f until it returns true or the deadline passes.
func (t *Tap) readSegments(deadline time.Time, f func(Segment) (done bool)) error {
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

// Send sends a segment to the container's interface, which has the given MAC.
func (t *Tap) Send(mac net.HardwareAddr, s Segment, seq uint32) error {
	to := unix.SockaddrLinklayer{Protocol: EtherType(unix.ETH_P_IP), Ifindex: t.Index, Halen: 6}
	copy(to.Addr[:], mac)
	return sockfd.Do(t.file, func(fd int) error { return unix.Sendto(fd, s.Packet(seq), 0, &to) })
}

// parseSegment reads the headers of an IPv4 packet that carries TCP.
func parseSegment(packet []byte) (Segment, bool) {
	if len(packet) < HeaderSize || packet[0]>>4 != 4 || packet[9] != unix.IPPROTO_TCP {
		return Segment{}, false
	}
	start := int(packet[0]&0x0f) * 4
	if start < HeaderSize || len(packet) < start+HeaderSize {
		return Segment{}, false
	}

	tcp := packet[start:]
	return Segment{
		From:  netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[nft.Saddr:])), binary.BigEndian.Uint16(tcp)),
		To:    netip.AddrPortFrom(netip.AddrFrom4([4]byte(packet[nft.Daddr:])), binary.BigEndian.Uint16(tcp[2:])),
		Flags: tcp[13],
	}, true
}

// Packet encodes the segment as an IPv4 packet (RFC 791, RFC 9293).
func (s Segment) Packet(seq uint32) []byte {
	p := make([]byte, 2*HeaderSize)
	ip, tcp := p[:HeaderSize], p[HeaderSize:]

	// 0x45 is version 4 with a header of five words. The other bytes are the total length, the TTL and the protocol.
	ip[0], ip[3], ip[8], ip[9] = 0x45, byte(len(p)), 64, unix.IPPROTO_TCP
	copy(ip[nft.Saddr:], s.From.Addr().AsSlice())
	copy(ip[nft.Daddr:], s.To.Addr().AsSlice())
	binary.BigEndian.PutUint16(ip[10:], ^checksum.Sum(ip))

	binary.BigEndian.PutUint16(tcp, s.From.Port())
	binary.BigEndian.PutUint16(tcp[2:], s.To.Port())
	binary.BigEndian.PutUint32(tcp[4:], seq)
	tcp[12], tcp[13], tcp[14] = HeaderSize/4<<4, s.Flags, 0xff // data offset, flags, window
	// The pseudo-header consists of both addresses, the protocol and the length.
	pseudo := []byte{0, unix.IPPROTO_TCP, 0, HeaderSize}
	binary.BigEndian.PutUint16(tcp[16:], ^checksum.Sum(pseudo, p[nft.Saddr:]))
	return p
}

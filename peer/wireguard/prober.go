package wireguard

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"

	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv6"
	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

// Prober sends and receives datagrams on the UDP port of a kernel or userspace WireGuard device, so that they
// traverse the same NATs and firewalls. The device ignores them.
type Prober struct {
	port   int
	v4, v6 *net.IPConn // raw sockets; v6 is nil if the kernel lacks IPv6
}

// probeMagic begins the prober's datagrams. WireGuard's messages begin with a byte from 1 to 4, so the device drops
// these.
var probeMagic = [8]byte{0xff, 'w', 'e', 'f', 't', 'p', 'b', 1}

const (
	udpHeader     = 8 // its size
	udpChecksumAt = 6 // offset in the header
)

// OpenProber starts receiving probes on the device's port. It requires root.
func OpenProber(port int) (*Prober, error) {
	p := &Prober{port: port}

	// A raw socket gets a copy of the datagrams for a port that the device has bound. Its filter sees the IP header for
	// IPv4, but starts at the UDP header for IPv6. The first instruction loads the resulting offset.
	filter4 := append([]bpf.Instruction{bpf.LoadMemShift{Off: 0}}, probeFilter(port)...)
	filter6 := append([]bpf.Instruction{bpf.LoadConstant{Dst: bpf.RegX}}, probeFilter(port)...)

	var err error
	if p.v4, err = openRawSocket("ip4:udp", filter4); err != nil {
		return nil, fmt.Errorf("open a raw socket for probes: %w", err)
	}

	p.v6, err = openRawSocket("ip6:udp", filter6)
	if errors.Is(err, unix.EAFNOSUPPORT) {
		return p, nil
	}

	// IPv6 requires a UDP checksum. This option makes the kernel fill it in, at its offset in the UDP header.
	if err == nil {
		err = sockfd.Do(p.v6, func(fd int) error {
			return unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_CHECKSUM, udpChecksumAt)
		})
	}
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open a raw socket for probes: %w", err), p.Close())
	}
	return p, nil
}

// probeFilter returns a BPF program that accepts only datagrams to port that begin with probeMagic. Register X must
// hold the offset of the UDP header.
func probeFilter(port int) []bpf.Instruction {
	return []bpf.Instruction{
		bpf.LoadIndirect{Off: 2, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: uint32(port), SkipTrue: 5},
		bpf.LoadIndirect{Off: udpHeader, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: binary.BigEndian.Uint32(probeMagic[:]), SkipTrue: 3},
		bpf.LoadIndirect{Off: udpHeader + 4, Size: 4},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: binary.BigEndian.Uint32(probeMagic[4:]), SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	}
}

// openRawSocket opens a raw IP socket that receives only the packets that a classic BPF filter accepts.
func openRawSocket(network string, filter []bpf.Instruction) (*net.IPConn, error) {
	conn, err := net.ListenIP(network, nil)
	if err != nil {
		return nil, err
	}

	// SetBPF sets SO_ATTACH_FILTER, which works for both families.
	program, err := bpf.Assemble(filter)
	if err == nil {
		err = ipv6.NewPacketConn(conn).SetBPF(program)
	}
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return conn, nil
}

// Send sends a datagram from the device's port.
func (p *Prober) Send(body []byte, to netip.AddrPort) error {
	addr := to.Addr().Unmap()
	conn := p.v4
	if addr.Is6() {
		conn = p.v6
	}
	if conn == nil {
		return unix.EAFNOSUPPORT
	}

	// The socket is raw, so the UDP header is built here: source port, destination port and length.
	datagram := make([]byte, 0, udpHeader+len(probeMagic)+len(body))
	datagram = binary.BigEndian.AppendUint16(datagram, uint16(p.port))
	datagram = binary.BigEndian.AppendUint16(datagram, to.Port())
	datagram = binary.BigEndian.AppendUint16(datagram, uint16(cap(datagram)))
	// The UDP checksum is optional for IPv4, and the kernel computes it for IPv6.
	datagram = append(datagram, 0, 0)

	_, err := conn.WriteToIP(append(append(datagram, probeMagic[:]...), body...),
		&net.IPAddr{IP: addr.AsSlice(), Zone: addr.Zone()})
	return err
}

// Receive calls f for each datagram until Close. body is valid only during the call. Calls for IPv4 and IPv6 may
// be concurrent.
func (p *Prober) Receive(f func(body []byte, from netip.AddrPort)) {
	done := make(chan struct{})
	go func() {
		defer close(done)
		if p.v6 != nil {
			receiveProbes(p.v6, f)
		}
	}()
	receiveProbes(p.v4, f)
	<-done
}

func receiveProbes(conn *net.IPConn, f func([]byte, netip.AddrPort)) {
	b := make([]byte, 2048)
	for {
		n, from, err := conn.ReadFromIP(b)
		if errors.Is(err, net.ErrClosed) {
			return
		}
		if err != nil || n < udpHeader+len(probeMagic) {
			continue
		}

		// The datagram begins with its UDP header, whose first field is the source port.
		if a, ok := netip.AddrFromSlice(from.IP); ok {
			f(b[udpHeader+len(probeMagic):n], netip.AddrPortFrom(a.Unmap(), binary.BigEndian.Uint16(b)))
		}
	}
}

// Close closes the sockets and unblocks Receive.
func (p *Prober) Close() error {
	err := p.v4.Close()
	if p.v6 != nil {
		err = errors.Join(err, p.v6.Close())
	}
	return err
}

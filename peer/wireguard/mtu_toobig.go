package wireguard

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"

	"golang.org/x/net/bpf"
	"golang.org/x/sys/unix"
)

const (
	icmpUnreachable = 3 // RFC 792
	icmpNeedsFrag   = 4 // its code "fragmentation needed"
	icmp6TooBig     = 2 // RFC 4443 section 3.2
	icmpHeader      = 8
	ip4Header       = 20
	// dataOverhead is the header and the authentication tag of a WireGuard data message.
	dataOverhead = 32
	// maxTooBig is how much of an ICMP error is read: enough for two IPv4 headers with options, and the ports.
	maxTooBig = 256
)

// Offsets of fields in the ICMP and IP headers.
const (
	icmpMTUAt        = 6
	icmp6MTUAt       = 4
	ip4ProtocolAt    = 9
	ip4DestinationAt = 16
	ip6NextHeaderAt  = 6
	ip6DestinationAt = 24
)

// TooBig is an ICMP error that says that a WireGuard datagram has exceeded the path MTU. Anyone can
// forge one: see [ConfirmTooBig].
type TooBig struct {
	Endpoint netip.AddrPort // the datagram's destination
	MTU      int            // the largest packet inside the tunnel that would have fit, in bytes
}

// WatchTooBig calls handle for each such error about a datagram from a UDP port of this host, until ctx
// ends. It reads raw sockets, so it works with every kind of device and needs root. Calls for IPv4 and
// IPv6 may overlap.
func WatchTooBig(ctx context.Context, port int, handle func(TooBig)) error {
	// The kernel gives an IPv4 socket's filter the IP header, and an IPv6 socket's not.
	v4, err := openRawSocket("ip4:icmp", icmpFilter(bpf.LoadMemShift{Off: 0}, icmpUnreachable, icmpNeedsFrag))
	if err != nil {
		return fmt.Errorf("open a raw socket for ICMP: %w", err)
	}
	conns := []*net.IPConn{v4}

	v6, err := openRawSocket("ip6:ipv6-icmp", icmpFilter(bpf.LoadConstant{Dst: bpf.RegX}, icmp6TooBig, 0))
	if err == nil {
		conns = append(conns, v6)
	} else if !errors.Is(err, unix.EAFNOSUPPORT) {
		return errors.Join(fmt.Errorf("open a raw socket for ICMPv6: %w", err), v4.Close())
	}

	var readers sync.WaitGroup
	for _, conn := range conns {
		// Closing the socket ends its reader. After any other read error n is 0, which parseTooBig rejects.
		context.AfterFunc(ctx, func() { conn.Close() })
		readers.Go(func() {
			for b := make([]byte, maxTooBig); ; {
				n, _, err := conn.ReadFromIP(b)
				if errors.Is(err, net.ErrClosed) {
					return
				}
				if tooBig, ok := parseTooBig(b[:n], port); ok {
					handle(tooBig)
				}
			}
		})
	}
	readers.Wait()
	return nil
}

// icmpFilter drops all but one ICMP type and code, in the kernel. start loads the ICMP header's offset.
func icmpFilter(start bpf.Instruction, kind, code uint32) []bpf.Instruction {
	return []bpf.Instruction{
		start,
		bpf.LoadIndirect{Off: 0, Size: 2},
		bpf.JumpIf{Cond: bpf.JumpNotEqual, Val: kind<<8 | code, SkipTrue: 1},
		bpf.RetConstant{Val: 1 << 16},
		bpf.RetConstant{Val: 0},
	}
}

// parseTooBig parses an ICMP or ICMPv6 message. It reports whether that is a "fragmentation needed" or "packet too big"
// error about a UDP datagram that was sent from port.
func parseTooBig(msg []byte, port int) (TooBig, bool) {
	if len(msg) < icmpHeader+ip4Header {
		return TooBig{}, false
	}

	// After its own header, the error quotes the start of the packet that was too big. Take the MTU from the former,
	// and the protocol and the destination from the quoted IP header.
	var (
		quoted      = msg[icmpHeader:]
		ipHeaderLen int
		mtu         int
		protocol    byte
		destination netip.Addr
	)
	icmpType, icmpCode, ipVersion := msg[0], msg[1], quoted[0]>>4
	switch {
	case icmpType == icmpUnreachable && icmpCode == icmpNeedsFrag && ipVersion == 4:
		mtu = int(binary.BigEndian.Uint16(msg[icmpMTUAt:]))
		ipHeaderLen = int(quoted[0]&15) * 4
		protocol = quoted[ip4ProtocolAt]
		destination = netip.AddrFrom4([4]byte(quoted[ip4DestinationAt:]))
	case icmpType == icmp6TooBig && ipVersion == 6 && len(quoted) >= ip6Header:
		mtu = int(min(binary.BigEndian.Uint32(msg[icmp6MTUAt:]), 1<<16))
		ipHeaderLen = ip6Header
		protocol = quoted[ip6NextHeaderAt]
		destination = netip.AddrFrom16([16]byte(quoted[ip6DestinationAt:]))
	}

	// Any other message leaves protocol zero. The quote must include both UDP ports.
	if protocol != unix.IPPROTO_UDP || ipHeaderLen < ip4Header || len(quoted) < ipHeaderLen+4 {
		return TooBig{}, false
	}

	udp := quoted[ipHeaderLen:]
	sourcePort, destinationPort := binary.BigEndian.Uint16(udp), binary.BigEndian.Uint16(udp[2:])

	// Subtract the tunnel's overhead, and round down because WireGuard pads packets.
	tunnelMTU := (mtu - ipHeaderLen - udpHeader - dataOverhead) / mtuStep * mtuStep
	// Ignore errors about other sockets, and implausibly low MTUs. Routers from before RFC 1191 report 0, and probing
	// finds their MTU.
	if int(sourcePort) != port || tunnelMTU < smallestMTU {
		return TooBig{}, false
	}
	return TooBig{netip.AddrPortFrom(destination, destinationPort), tunnelMTU}, true
}

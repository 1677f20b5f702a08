package peer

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
		quoted           = msg[icmpHeader:]
		ipHeaderLen, mtu int
		protocol         byte
		to               netip.Addr
	)
	switch {
	case msg[0] == icmpUnreachable && msg[1] == icmpNeedsFrag && quoted[0]>>4 == 4:
		ipHeaderLen, mtu = int(quoted[0]&15)*4, int(binary.BigEndian.Uint16(msg[6:]))
		protocol, to = quoted[9], netip.AddrFrom4([4]byte(quoted[16:]))
	case msg[0] == icmp6TooBig && quoted[0]>>4 == 6 && len(quoted) >= ip6Header:
		ipHeaderLen, mtu = ip6Header, int(min(binary.BigEndian.Uint32(msg[4:]), 1<<16))
		protocol, to = quoted[6], netip.AddrFrom16([16]byte(quoted[24:]))
	}

	// Any other message leaves protocol zero. The quote must include both UDP ports.
	if protocol != unix.IPPROTO_UDP || ipHeaderLen < ip4Header || len(quoted) < ipHeaderLen+4 {
		return TooBig{}, false
	}

	udp := quoted[ipHeaderLen:]
	// Subtract the tunnel's overhead, and round down because WireGuard pads packets.
	tunnelMTU := (mtu - ipHeaderLen - udpHeader - dataOverhead) / mtuStep * mtuStep
	// Ignore errors about other sockets, and implausibly low MTUs. Routers from before RFC 1191 report 0, and probing
	// finds their MTU.
	if int(binary.BigEndian.Uint16(udp)) != port || tunnelMTU < smallestMTU {
		return TooBig{}, false
	}
	return TooBig{netip.AddrPortFrom(to, binary.BigEndian.Uint16(udp[2:])), tunnelMTU}, true
}

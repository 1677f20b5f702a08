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
	for _, c := range conns {
		context.AfterFunc(ctx, func() { c.Close() })
		readers.Go(func() {
			for b := make([]byte, maxTooBig); ; {
				n, _, err := c.ReadFromIP(b)
				if errors.Is(err, net.ErrClosed) {
					return
				}
				if e, ok := parseTooBig(b[:n], port); ok {
					handle(e)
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

// parseTooBig reads an ICMP or ICMPv6 message, and reports whether it is a TooBig for the port.
func parseTooBig(msg []byte, port int) (TooBig, bool) {
	if len(msg) < icmpHeader+ip4Header {
		return TooBig{}, false
	}

	var (
		quoted      = msg[icmpHeader:]
		header, mtu int
		protocol    byte
		to          netip.Addr
	)
	switch {
	case msg[0] == icmpUnreachable && msg[1] == icmpNeedsFrag && quoted[0]>>4 == 4:
		header, mtu = int(quoted[0]&15)*4, int(binary.BigEndian.Uint16(msg[6:]))
		protocol, to = quoted[9], netip.AddrFrom4([4]byte(quoted[16:]))
	case msg[0] == icmp6TooBig && quoted[0]>>4 == 6 && len(quoted) >= ip6Header:
		header, mtu = ip6Header, int(min(binary.BigEndian.Uint32(msg[4:]), 1<<16))
		protocol, to = quoted[6], netip.AddrFrom16([16]byte(quoted[24:]))
	}
	if protocol != unix.IPPROTO_UDP || header < ip4Header || len(quoted) < header+4 {
		return TooBig{}, false
	}

	udp := quoted[header:]
	inner := (mtu - header - udpHeader - dataOverhead) / mtuStep * mtuStep
	// Routers from before RFC 1191 report an MTU of 0. Probing finds their MTU.
	if int(binary.BigEndian.Uint16(udp)) != port || inner < smallestMTU {
		return TooBig{}, false
	}
	return TooBig{netip.AddrPortFrom(to, binary.BigEndian.Uint16(udp[2:])), inner}, true
}

package wireguard

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"

	"weft/internal/sockfd"
)

const (
	ip6Header     = 40
	icmp6Request  = 128 // echo, RFC 4443 section 4
	icmp6Reply    = 129
	icmp6Header   = 8
	nonceLen      = 16
	smallPingSize = ip6Header + icmp6Header + nonceLen
	// reorderWindow is how much reordering is tolerated between a large probe and the small ones that follow it.
	reorderWindow = 100 * time.Millisecond
	// fillerPingSize is a size that fits a tunnel over any path: smallestMTU less the tunnel's headers and padding.
	fillerPingSize = 480
	// minOverhead is the least that the tunnel adds to a packet: the IPv4, UDP and WireGuard headers.
	minOverhead = 20 + 8 + 32
)

// errCongested means that a large probe may have been dropped by a full queue.
var errCongested = errors.New("the path is congested")

// ProbePacketSize probes once whether the tunnel to a host carries packets of size bytes. On error the result is
// unknown. It requires root.
//
// It pings the host's control address with one such packet, followed by small ones. A full queue that is limited in
// bytes also drops the large packet and admits the small ones. So if a small one is answered first, ProbePacketSize
// repeats the large one, followed by fillers that together have as many bytes. False means that all fillers were
// answered and neither large packet was, which random loss can also cause.
func ProbePacketSize(ctx context.Context, from, to netip.Addr, size int) (bool, error) {
	yes, err := pingWithSize(ctx, from, to, max(size, smallPingSize))
	if err != nil {
		return false, fmt.Errorf("ping %v with %d bytes: %w", to, size, err)
	}
	return yes, nil
}

// pingWithSize implements [ProbePacketSize]: it reports whether an echo request of size bytes gets an unfragmented
// reply. Silence alone would not tell a path that drops large packets from one that is down or congested, so there are
// up to two rounds:
//
//  1. It sends the large ping and small ones. If a small one is answered first, the path works, but a full queue may
//     have dropped the large one.
//  2. It repeats the large ping, followed by fillers: medium pings that together need as much room in a queue. If all
//     of those are answered and the large one is not, its size is to blame.
//
// A reply's length tells which kind of ping it answers. If size equals that of another kind, a reply to either counts
// as the large one's, which proves the same.
func pingWithSize(ctx context.Context, from, to netip.Addr, size int) (bool, error) {
	// A connected raw socket receives packets only from that address.
	conn, err := net.DialIP("ip6:ipv6-icmp", &net.IPAddr{IP: from.AsSlice()}, &net.IPAddr{IP: to.AsSlice()})
	if err != nil {
		return false, err
	}
	defer conn.Close()
	if err := configurePingSocket(conn); err != nil {
		return false, err
	}
	defer interruptReads(ctx, conn)()

	// Pings of all sizes are prefixes of this request.
	request, nonce := newEchoRequest(max(size, fillerPingSize), nonceLen)
	if err := sendSizedPings(conn, request, size, smallPingSize, 1); err != nil {
		return false, err
	}

	fillersNeeded := fillersFor(size)
	inSecondRound := false
	fillerReplies := 0
	reply, control := make([]byte, len(request)), make([]byte, unix.CmsgSpace(4))
	for {
		n, controlLen, _, _, err := conn.ReadMsgIP(reply, control)
		// The read times out when ctx is done, or shortly after the last filler reply.
		if errors.Is(err, os.ErrDeadlineExceeded) {
			return false, explainSilence(ctx, fillerReplies, fillersNeeded)
		}
		if err != nil {
			return false, err
		}

		switch {
		case n < smallPingSize-ip6Header || string(reply[icmp6Header:][:nonceLen]) != string(nonce):
			// The packet answers another ping.
		case n == size-ip6Header:
			// With IPV6_RECVFRAGSIZE, the kernel attaches a control message to a reply that it has reassembled. A
			// fragmented reply means that this size exceeds the MTU of the other host's tunnel.
			return controlLen == 0, nil
		case n == fillerPingSize-ip6Header:
			fillerReplies++
			// Allow a moment for a large reply that was overtaken. Surplus replies must not extend the wait.
			if fillerReplies <= fillersNeeded {
				_ = conn.SetReadDeadline(time.Now().Add(reorderWindow))
			}
		case !inSecondRound:
			// A small ping was answered first.
			inSecondRound = true
			if err := sendSizedPings(conn, request, size, fillerPingSize, fillersNeeded); err != nil {
				return false, err
			}
		}
	}
}

// sendSizedPings sends one round of pingWithSize: the large ping, a small one, and count further pings. Each is a
// prefix of request, and the sizes include the IPv6 header.
func sendSizedPings(conn *net.IPConn, request []byte, largeSize, furtherSize, count int) error {
	// The error is ignored, because a packet that this host's own device rejects is not answered either.
	_, _ = conn.Write(request[:largeSize-ip6Header])

	// The tunnel may send the large ping and the next packet as one batch (UDP segmentation offload), and a hop may
	// drop that as a whole. A batch ends with its first shorter packet. So this small ping ends it, and the further
	// pings travel separately.
	_, err := conn.Write(request[:smallPingSize-ip6Header])
	for i := 0; i < count && err == nil; i++ {
		_, err = conn.Write(request[:furtherSize-ip6Header])
	}
	return err
}

// explainSilence returns why an unanswered large ping proves nothing, or nil if its size is to blame. That is so if the
// path had room for as many bytes in fillers.
func explainSilence(ctx context.Context, fillerReplies, fillersNeeded int) error {
	switch {
	case fillerReplies >= fillersNeeded:
		return nil
	case fillerReplies > 0:
		return errCongested
	}
	return context.Cause(ctx)
}

// newEchoRequest returns the ICMPv6 message of a ping of size bytes, and the part of it that is a random nonce, which
// identifies the replies. The kernel fills in the checksum.
func newEchoRequest(size, nonceSize int) (request, nonce []byte) {
	request = make([]byte, size-ip6Header)
	request[0] = icmp6Request
	nonce = request[icmp6Header:][:nonceSize]
	rand.Read(nonce)
	return request, nonce
}

// interruptReads makes reads from conn time out when ctx is done, unless stop has been called.
func interruptReads(ctx context.Context, conn *net.IPConn) (stop func() bool) {
	return context.AfterFunc(ctx, func() { _ = conn.SetReadDeadline(time.Unix(1, 0)) })
}

// fillersFor returns how many fillers take at least as much room in a queue as a packet of size bytes.
func fillersFor(size int) int {
	const each = fillerPingSize + minOverhead
	return (size + minOverhead + each - 1) / each
}

// configurePingSocket makes the socket receive only echo replies, report whether they were fragmented, and never
// fragment, regardless of the kernel's PMTU cache.
func configurePingSocket(conn *net.IPConn) error {
	// A set bit blocks its ICMPv6 type.
	filter := unix.ICMPv6Filter{}
	for i := range filter.Data {
		filter.Data[i] = ^uint32(0)
	}
	filter.Data[icmp6Reply/32] &^= 1 << (icmp6Reply % 32)

	return sockfd.Do(conn, func(fd int) error {
		return errors.Join(
			unix.SetsockoptICMPv6Filter(fd, unix.IPPROTO_ICMPV6, unix.ICMPV6_FILTER, &filter),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_RECVFRAGSIZE, 1),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_MTU_DISCOVER, unix.IPV6_PMTUDISC_PROBE),
			unix.SetsockoptInt(fd, unix.IPPROTO_IPV6, unix.IPV6_DONTFRAG, 1))
	})
}

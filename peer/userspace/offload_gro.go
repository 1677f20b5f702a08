package userspace

import (
	"bytes"
	"encoding/binary"
	"math"

	"golang.org/x/sys/unix"

	"weft/peer/internal/udpmsg"
)

// flow is a run of packets that are coalesced into one large packet (GRO).
type flow struct {
	firstPacket []byte // with its headers, which become those of the large packet
	headerLen   int    // bytes of the IP header and the TCP or UDP header
	transportAt int    // offset of the TCP or UDP header
	isTCP       bool
	segmentSize int // payload size of each packet; only the last may be shorter
	payloadLen  int // of all packets together
	nextSeq     uint32
	payloads    [][]byte // of the packets after the first
	closed      bool     // no further packet may be appended
}

// startWith starts a flow with packet. Further packets can be coalesced only with a TCP segment, or with coalesceUDP a
// UDP datagram, that has a payload. Any other packet forms a closed flow by itself.
func (f *flow) startWith(packet []byte, coalesceUDP bool) {
	*f = flow{firstPacket: packet, payloads: f.payloads[:0], closed: true}

	// Packets with IPv4 options, IPv4 fragments and packets with IPv6 extension headers are not coalesced.
	const ip4WithoutOptions, dontFragment = 0x45, 0x4000
	var protocol uint8
	switch {
	case len(packet) >= ipv4Header && packet[0] == ip4WithoutOptions:
		if isFragment := binary.BigEndian.Uint16(packet[ip4FragmentAt:])&^dontFragment != 0; !isFragment {
			protocol, f.transportAt = packet[ip4ProtocolAt], ipv4Header
		}
	case len(packet) >= ipv6Header && packet[0]>>4 == 6:
		protocol, f.transportAt = packet[ip6NextHeaderAt], ipv6Header
	}

	transport := packet[f.transportAt:]
	switch {
	case protocol == unix.IPPROTO_TCP && len(transport) >= tcpHeader:
		tcpLen := tcpHeaderLen(transport)
		f.isTCP, f.headerLen = true, f.transportAt+tcpLen
		hasPayload := tcpLen >= tcpHeader && tcpLen < len(transport)
		// A segment with any flag besides ACK cannot begin a longer flow.
		f.closed = !hasPayload || transport[tcpFlagsAt] != tcpACK
	case protocol == unix.IPPROTO_UDP && coalesceUDP && len(transport) > udpHeader:
		// Coalescing overwrites the UDP length, so it must be the true one.
		f.headerLen = f.transportAt + udpHeader
		f.closed = int(binary.BigEndian.Uint16(transport[udpLengthAt:])) != len(transport)
	}
	if f.closed {
		return
	}

	f.segmentSize = len(packet) - f.headerLen
	f.payloadLen = f.segmentSize
	if f.isTCP {
		f.nextSeq = binary.BigEndian.Uint32(transport[tcpSeqAt:]) + uint32(f.segmentSize)
	}
}

// tryAppend appends a packet's payload to the flow if the kernel could split the result into the same packets again,
// and reports whether it has.
func (f *flow) tryAppend(packet []byte) bool {
	sizeFits := len(packet) > f.headerLen && len(packet) <= len(f.firstPacket)
	full := len(f.payloads) == udpmsg.MaxSegments-1 || f.headerLen+f.payloadLen+len(packet) > math.MaxUint16
	if f.closed || !sizeFits || full || !f.headersMatch(packet) {
		return false
	}

	payload := packet[f.headerLen:]
	f.payloads = append(f.payloads, payload)
	f.payloadLen += len(payload)
	f.nextSeq += uint32(len(payload))
	// Only the last packet may be shorter. PSH also ends the flow, and the large packet carries it.
	f.closed = len(payload) < f.segmentSize
	if f.isTCP && packet[f.transportAt+tcpFlagsAt]&tcpPSH != 0 {
		f.firstPacket[f.transportAt+tcpFlagsAt] |= tcpPSH
		f.closed = true
	}
	return true
}

// headersMatch reports whether a packet's headers continue the flow: they must equal the first packet's, except for the
// lengths, the checksums, the IPv4 ID, PSH, and the sequence number, which must be the next.
func (f *flow) headersMatch(packet []byte) bool {
	first := f.firstPacket
	if f.transportAt == ipv4Header {
		// Compare the version and the TOS; the flags, the TTL and the protocol; and both addresses.
		if !same16(packet, first, 0) || !same32(packet, first, ip4FragmentAt) ||
			[8]byte(packet[ip4AddrsAt:]) != [8]byte(first[ip4AddrsAt:]) {
			return false
		}
	} else {
		// Compare all of the IPv6 header but its length.
		if !same32(packet, first, 0) ||
			!bytes.Equal(packet[ip6NextHeaderAt:ipv6Header], first[ip6NextHeaderAt:ipv6Header]) {
			return false
		}
	}

	// Both TCP and UDP begin with the two ports.
	header, firstHeader := packet[f.transportAt:f.headerLen], first[f.transportAt:f.headerLen]
	if !same32(header, firstHeader, 0) {
		return false
	}
	if !f.isTCP {
		return int(binary.BigEndian.Uint16(header[udpLengthAt:])) == len(packet)-f.transportAt
	}

	// The acknowledgment number, the header length, the window, the urgent pointer and the options must be unchanged.
	return binary.BigEndian.Uint32(header[tcpSeqAt:]) == f.nextSeq &&
		header[tcpFlagsAt]&^tcpPSH == tcpACK &&
		same32(header, firstHeader, tcpAckAt) &&
		header[tcpDataOffsetAt] == firstHeader[tcpDataOffsetAt] &&
		same16(header, firstHeader, tcpWindowAt) &&
		bytes.Equal(header[tcpUrgentAt:], firstHeader[tcpUrgentAt:])
}

// same16 and same32 report whether a and b have the same 16 or 32 bits at a byte offset. Unlike bytes.Equal, they
// compile to a comparison without a call.
func same16(a, b []byte, offset int) bool { return [2]byte(a[offset:]) == [2]byte(b[offset:]) }
func same32(a, b []byte, offset int) bool { return [4]byte(a[offset:]) == [4]byte(b[offset:]) }

// finishHeaders rewrites the first packet's headers to cover all payloads, and returns the virtio header that tells the
// kernel how to split them again.
func (f *flow) finishHeaders() virtioHeader {
	// WireGuard has authenticated the packet, so the kernel need not verify its checksum.
	if len(f.payloads) == 0 {
		return virtioHeader{flags: dataValid}
	}

	packet, transport := f.firstPacket, f.firstPacket[f.transportAt:]
	totalLen := f.headerLen + f.payloadLen
	transportLen := totalLen - f.transportAt
	ip4 := f.transportAt == ipv4Header
	if ip4 {
		binary.BigEndian.PutUint16(packet[ip4LengthAt:], uint16(totalLen))
		binary.BigEndian.PutUint16(packet[ip4ChecksumAt:], 0)
		binary.BigEndian.PutUint16(packet[ip4ChecksumAt:], ^checksumFold(checksumAdd(packet[:ipv4Header], 0)))
	} else {
		binary.BigEndian.PutUint16(packet[ip6LengthAt:], uint16(transportLen))
	}

	hdr := virtioHeader{
		flags:         needsChecksum,
		headerLen:     uint16(f.headerLen),
		segmentSize:   uint16(f.segmentSize),
		checksumStart: uint16(f.transportAt),
	}
	var protocol uint8
	switch {
	case !f.isTCP:
		protocol, hdr.gsoType, hdr.checksumOffset = unix.IPPROTO_UDP, gsoUDP, udpChecksumAt
		binary.BigEndian.PutUint16(transport[udpLengthAt:], uint16(transportLen))
	case ip4:
		protocol, hdr.gsoType, hdr.checksumOffset = unix.IPPROTO_TCP, gsoTCP4, tcpChecksumAt
	default:
		protocol, hdr.gsoType, hdr.checksumOffset = unix.IPPROTO_TCP, gsoTCP6, tcpChecksumAt
	}

	// With needsChecksum, the kernel expects the pseudo-header's sum in the checksum field.
	binary.BigEndian.PutUint16(transport[hdr.checksumOffset:], checksumFold(pseudoSum(packet, protocol, transportLen)))
	return hdr
}

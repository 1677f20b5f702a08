package multicast

import (
	"encoding/binary"
	"iter"
	"math/rand/v2"
	"net/netip"
	"slices"

	"golang.org/x/sys/unix"

	"weft/internal/checksum"
)

// packet is an IPv4 packet between containers.
type packet struct {
	raw        []byte // the whole packet, without link-layer padding
	src, dst   netip.Addr
	protocol   byte
	body       []byte // the payload after the IP header
	isFragment bool   // body may lack the transport header
}

const (
	minIPv4Header = 20 // of IPv4
	// Masks for the header's fragmentation field.
	moreFragments, fragmentOffset = 0x2000, 0x1fff
)

// Offsets of fields in the IPv4 header.
const (
	ipLengthAt      = 2
	ipIDAt          = 4
	ipFragmentAt    = 6
	ipProtocolAt    = 9
	ipChecksumAt    = 10
	ipSourceAt      = 12
	ipDestinationAt = 16
)

// parsePacket parses an IPv4 header. The result refers to b.
func parsePacket(b []byte) (p packet, ok bool) {
	if len(b) < minIPv4Header || b[0]>>4 != 4 {
		return p, false
	}
	header, total := int(b[0]&0xf)*4, int(binary.BigEndian.Uint16(b[ipLengthAt:]))
	if header < minIPv4Header || total < header || total > len(b) {
		return p, false
	}

	return packet{
		raw:        b[:total],
		body:       b[header:total],
		protocol:   b[ipProtocolAt],
		src:        netip.AddrFrom4([4]byte(b[ipSourceAt:])),
		dst:        netip.AddrFrom4([4]byte(b[ipDestinationAt:])),
		isFragment: binary.BigEndian.Uint16(b[ipFragmentAt:])&(moreFragments|fragmentOffset) != 0,
	}, true
}

// fragments splits a packet to fit mtu. The kernel may have reassembled the container's fragments, and the
// sending host may have a larger MTU. The DF flag is ignored, because no ICMP error would reach the sender.
func (p packet) fragments(mtu int) iter.Seq[[]byte] {
	return func(yield func([]byte) bool) {
		// Fragment offsets count units of 8 bytes, so each payload but the last is a multiple of that.
		header := p.raw[:len(p.raw)-len(p.body)]
		maxPayload := (mtu - len(header)) &^ 7
		if len(p.raw) <= mtu || maxPayload <= 0 {
			yield(p.raw)
			return
		}

		// A sender that forbids fragmentation may give every packet the ID 0 (RFC 6864). After one lost fragment, the
		// receiver would then keep joining the fragments of different packets.
		id := binary.BigEndian.Uint16(header[ipIDAt:])
		if id == 0 && !p.isFragment {
			id = uint16(rand.Uint32())
		}

		// The packet may be a fragment itself. Its pieces then continue from its offset, and the last keeps its flag.
		offset := binary.BigEndian.Uint16(header[ipFragmentAt:]) & fragmentOffset
		for rest := p.body; len(rest) > 0; offset += uint16(maxPayload / 8) {
			n := min(maxPayload, len(rest))
			fragment := slices.Concat(header, rest[:n])
			rest = rest[n:]

			flags := binary.BigEndian.Uint16(header[ipFragmentAt:]) & moreFragments
			if len(rest) > 0 {
				flags = moreFragments
			}
			binary.BigEndian.PutUint16(fragment[ipLengthAt:], uint16(len(fragment)))
			binary.BigEndian.PutUint16(fragment[ipIDAt:], id)
			binary.BigEndian.PutUint16(fragment[ipFragmentAt:], flags|offset)
			binary.BigEndian.PutUint16(fragment[ipChecksumAt:], 0)
			binary.BigEndian.PutUint16(fragment[ipChecksumAt:], ^checksum.Sum(fragment[:len(header)]))

			if !yield(fragment) {
				return
			}
		}
	}
}

// fillChecksum computes the UDP checksum, which containers offload to their veth interface. It leaves fragments alone,
// and datagrams that have no checksum.
func (p packet) fillChecksum() {
	const checksumAt = 6
	wholeUDP := p.protocol == unix.IPPROTO_UDP && !p.isFragment && len(p.body) >= 8
	if !wholeUDP || binary.BigEndian.Uint16(p.body[checksumAt:]) == 0 {
		return
	}

	binary.BigEndian.PutUint16(p.body[checksumAt:], 0)
	pseudo := binary.BigEndian.AppendUint16([]byte{0, p.protocol}, uint16(len(p.body)))
	sum := ^checksum.Sum(p.raw[ipSourceAt:minIPv4Header], pseudo, p.body)
	// In UDP, zero means that there is no checksum.
	if sum == 0 {
		sum = 0xffff
	}
	binary.BigEndian.PutUint16(p.body[checksumAt:], sum)
}

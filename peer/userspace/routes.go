package userspace

import (
	"cmp"
	"encoding/binary"
	"net/netip"
	"slices"
)

// routes is an immutable longest-prefix-match table of allowed IPs.
type routes struct{ ip4, ip6 []rangeStart }

// rangeStart is the first address of a range that is routed to one peer. The range ends before the next start.
type rangeStart struct {
	first addrNumber
	peer  *peer // nil: no route
}

// addrNumber is an IP address as an integer.
type addrNumber struct {
	high, low uint64
	ip4       bool
}

func (a addrNumber) compare(b addrNumber) int {
	return cmp.Or(cmp.Compare(a.high, b.high), cmp.Compare(a.low, b.low))
}

func (a addrNumber) next() addrNumber {
	a.low++
	if a.low == 0 {
		a.high++
	}
	return a
}

func numberOf(a netip.Addr) addrNumber {
	if a.Is4() {
		b := a.As4()
		return addrNumber{low: uint64(binary.BigEndian.Uint32(b[:])), ip4: true}
	}
	b := a.As16()
	return addrNumber{high: binary.BigEndian.Uint64(b[:]), low: binary.BigEndian.Uint64(b[8:])}
}

// prefixRange returns the first and the last address of a prefix.
func prefixRange(p netip.Prefix) (first, last addrNumber) {
	first = numberOf(p.Masked().Addr())
	last = first
	// From 64 host bits on, the shift gives 0 and the mask is all ones.
	hostBits := p.Addr().BitLen() - p.Bits()
	last.low |= 1<<hostBits - 1
	if hostBits > 64 {
		last.high |= 1<<(hostBits-64) - 1
	}
	return first, last
}

func newRoutes(allowedIPs map[netip.Prefix]*peer) *routes {
	var all [2][]prefixEntry
	for p, peer := range allowedIPs {
		first, last := prefixRange(p)
		i := 0
		if first.ip4 {
			i = 1
		}
		all[i] = append(all[i], prefixEntry{first, last, peer})
	}
	return &routes{ip6: flattenPrefixes(all[0]), ip4: flattenPrefixes(all[1])}
}

type prefixEntry struct {
	first, last addrNumber
	peer        *peer
}

// flattenPrefixes converts nested prefixes into sorted, disjoint ranges, each with the peer of its longest matching
// prefix.
func flattenPrefixes(all []prefixEntry) []rangeStart {
	// Sort by first address, and put a prefix before those that it contains.
	slices.SortFunc(all, func(a, b prefixEntry) int { return cmp.Or(a.first.compare(b.first), b.last.compare(a.last)) })

	// The table starts with an unrouted range at address 0, so that every lookup finds one.
	starts := []rangeStart{{}}
	// startRange routes the addresses from at onwards to p. It replaces a range that starts at the same address.
	startRange := func(at addrNumber, p *peer) {
		if last := &starts[len(starts)-1]; last.first.compare(at) == 0 {
			last.peer = p
		} else if last.peer != p {
			starts = append(starts, rangeStart{at, p})
		}
	}

	var open []prefixEntry // stack of the prefixes that contain the current address, the longest last
	// closeUntil ends the open prefixes that end before at, or all of them if at is nil. After each, the enclosing
	// prefix applies again.
	closeUntil := func(at *addrNumber) {
		for len(open) > 0 {
			inner := open[len(open)-1]
			if at != nil && inner.last.compare(*at) >= 0 {
				return
			}

			open = open[:len(open)-1]
			after := inner.last.next()
			// The address overflows if the prefix ends at the highest IPv6 address.
			if after.compare(addrNumber{}) == 0 {
				return
			}
			if len(open) > 0 {
				startRange(after, open[len(open)-1].peer)
			} else {
				startRange(after, nil)
			}
		}
	}

	for _, e := range all {
		closeUntil(&e.first)
		startRange(e.first, e.peer)
		open = append(open, e)
	}
	closeUntil(nil)
	return starts
}

// findPeer returns the peer with the longest allowed prefix that contains addr, or nil.
func (r *routes) findPeer(addr addrNumber) *peer {
	starts := r.ip6
	if addr.ip4 {
		starts = r.ip4
	}

	// The search finds the last start at or below addr, which is always before high.
	low, high := 0, len(starts)
	for high-low > 1 {
		middle := int(uint(low+high) / 2)
		if starts[middle].first.compare(addr) <= 0 {
			low = middle
		} else {
			high = middle
		}
	}
	return starts[low].peer
}

const (
	ipv4Header = 20
	ipv6Header = 40
)

// parsePacket returns the addresses and total length of an IP packet. ok is false if it is not IP or is truncated.
func parsePacket(packet []byte) (source, destination addrNumber, size int, ok bool) {
	switch {
	case len(packet) >= ipv4Header && packet[0]>>4 == 4:
		addrs := packet[ip4AddrsAt:ipv4Header]
		source = addrNumber{low: uint64(binary.BigEndian.Uint32(addrs)), ip4: true}
		destination = addrNumber{low: uint64(binary.BigEndian.Uint32(addrs[4:])), ip4: true}
		size = int(binary.BigEndian.Uint16(packet[ip4LengthAt:]))
		ok = size >= ipv4Header
	case len(packet) >= ipv6Header && packet[0]>>4 == 6:
		addrs := packet[ip6AddrsAt:ipv6Header]
		source = addrNumber{high: binary.BigEndian.Uint64(addrs), low: binary.BigEndian.Uint64(addrs[8:])}
		destination = addrNumber{high: binary.BigEndian.Uint64(addrs[16:]), low: binary.BigEndian.Uint64(addrs[24:])}
		// Unlike IPv4's, this length excludes the header.
		size = int(binary.BigEndian.Uint16(packet[ip6LengthAt:])) + ipv6Header
		ok = true
	}
	return source, destination, size, ok && size <= len(packet)
}

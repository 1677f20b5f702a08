package ipam

import (
	"math"
	"net/netip"

	"weft/internal/prefixes"
)

// intersect returns the smaller of two prefixes that overlap. Prefixes overlap only by one
// containing the other.
func intersect(p, q netip.Prefix) (netip.Prefix, bool) {
	switch {
	case prefixes.Contains(q, p):
		return p, true
	case prefixes.Contains(p, q):
		return q, true
	}
	return netip.Prefix{}, false
}

// isReservedAddr reports whether containers may not use the address a of subnet: the first (the IPv4 network address,
// or the IPv6 subnet-router anycast address of RFC 4291, section 2.6.1) and the IPv4 broadcast address. Subnets of one
// or two addresses have neither (RFC 3021, RFC 6164).
func isReservedAddr(a netip.Addr, subnet netip.Prefix) bool {
	if subnet.Bits() >= a.BitLen()-1 {
		return false
	}
	isBroadcast := a.Is4() && a == prefixes.Last(subnet)
	return a == subnet.Masked().Addr() || isBroadcast
}

// addrCount is how many addresses a prefix has. The numbers of large IPv6 ranges are rounded.
func addrCount(p netip.Prefix) float64 { return math.Ldexp(1, p.Addr().BitLen()-p.Bits()) }

// totalAddrs is how many addresses some disjoint prefixes have.
func totalAddrs(ps []netip.Prefix) (n float64) {
	for _, p := range ps {
		n += addrCount(p)
	}
	return n
}

// saturatingUint64 converts a count to an integer, saturating at math.MaxUint64.
func saturatingUint64(count float64) uint64 {
	if count >= 1<<64 {
		return math.MaxUint64
	}
	return uint64(count)
}

// mergeAdjacent returns the fewest aligned prefixes with the same addresses as ps, which must be sorted and disjoint.
func mergeAdjacent(ps []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	for i := 0; i < len(ps); i++ {
		first, last := ps[i].Addr(), prefixes.Last(ps[i])
		for i+1 < len(ps) && ps[i+1].Addr() == last.Next() {
			i++
			last = prefixes.Last(ps[i])
		}
		out = append(out, prefixes.Between(first, last)...)
	}
	return out
}

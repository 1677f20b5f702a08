// Package prefixes does arithmetic on IP prefixes of either family. Its functions are pure, and never modify their
// arguments.
package prefixes

import (
	"math"
	"net/netip"
	"slices"
)

// Contains reports whether outer has every address of inner. A prefix contains itself. The result is false if
// either prefix is invalid.
func Contains(outer, inner netip.Prefix) bool {
	return outer.Bits() <= inner.Bits() && outer.Contains(inner.Addr())
}

// AnyContains reports whether one of ps contains a.
func AnyContains(ps []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ps, func(p netip.Prefix) bool { return p.Contains(a) })
}

// Host returns the prefix that contains only a: its /32 or /128.
func Host(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

// Addrs returns the addresses of ps without their prefix lengths, in the same order.
func Addrs(ps []netip.Prefix) (addrs []netip.Addr) {
	for _, p := range ps {
		addrs = append(addrs, p.Addr())
	}
	return addrs
}

// sharedSpace is the range of carrier-grade NAT (RFC 6598).
var sharedSpace = netip.MustParsePrefix("100.64.0.0/10")

// IsPrivate reports whether an address is in a private range (RFC 1918, RFC 4193) or in 100.64.0.0/10.
func IsPrivate(a netip.Addr) bool { return a.IsPrivate() || sharedSpace.Contains(a.Unmap()) }

// Sorted returns ps without duplicates, ordered by address. A prefix precedes those that it contains.
func Sorted(ps []netip.Prefix) []netip.Prefix {
	ps = slices.Clone(ps)
	slices.SortFunc(ps, netip.Prefix.Compare)
	return slices.Compact(ps)
}

// Common returns the prefixes of a that are also in b, in their order. Only equal prefixes count, not overlapping ones.
func Common(a, b []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(a), func(p netip.Prefix) bool { return !slices.Contains(b, p) })
}

// Outermost returns those of ps that no other contains, masked and ordered by address. It does not join adjacent
// prefixes.
func Outermost(ps []netip.Prefix) []netip.Prefix {
	var out []netip.Prefix
	// In this order, a prefix can only be contained in the last one that was kept.
	for _, p := range Sorted(ps) {
		if n := len(out); n == 0 || !Contains(out[n-1], p) {
			out = append(out, p.Masked())
		}
	}
	return out
}

// Last returns the highest address of p.
func Last(p netip.Prefix) netip.Addr {
	if p.Addr().Is4() {
		a := p.Addr().As4()
		setHostBits(a[:], p.Bits())
		return netip.AddrFrom4(a)
	}
	a := p.Addr().As16()
	setHostBits(a[:], p.Bits())
	return netip.AddrFrom16(a)
}

func setHostBits(a []byte, prefixBits int) {
	for i := range a {
		keep := min(max(prefixBits-8*i, 0), 8)
		a[i] |= byte(0xff) >> keep
	}
}

// Between returns the fewest prefixes that make up the addresses from first to last, in order. There are none if last
// precedes first.
func Between(first, last netip.Addr) (ps []netip.Prefix) {
	// After the highest address, first is invalid.
	for first.IsValid() && !last.Less(first) {
		// Widen the prefix for as long as it still begins at first and does not extend past last.
		best := Host(first)
		for n := first.BitLen() - 1; n >= 0; n-- {
			p := netip.PrefixFrom(first, n)
			if p.Masked().Addr() != first || last.Less(Last(p)) {
				break
			}
			best = p
		}

		ps = append(ps, best)
		first = Last(best).Next()
	}
	return ps
}

// Size returns the number of addresses in p, saturating at math.MaxUint64.
func Size(p netip.Prefix) uint64 {
	hostBits := p.Addr().BitLen() - p.Bits()
	if hostBits >= 64 {
		return math.MaxUint64
	}
	return 1 << hostBits
}

// CountIn returns how many addresses of some disjoint IPv4 blocks are in a subnet.
func CountIn(subnet netip.Prefix, blocks ...netip.Prefix) (n uint64) {
	for _, b := range blocks {
		if b.Overlaps(subnet) {
			n += min(Size(b), Size(subnet))
		}
	}
	return n
}

// Subtract returns the fewest prefixes that cover the addresses of p outside holes, in order.
func Subtract(p netip.Prefix, holes []netip.Prefix) []netip.Prefix {
	var overlapping []netip.Prefix
	for _, hole := range holes {
		if hole.Overlaps(p) {
			overlapping = append(overlapping, hole)
		}
	}
	return appendOutside(nil, p, overlapping)
}

// appendOutside appends the result of Subtract to rest. It reorders holes instead of copying them for each half.
func appendOutside(rest []netip.Prefix, p netip.Prefix, holes []netip.Prefix) []netip.Prefix {
	// Only the holes that lie inside p matter below, so move those to the front.
	inside := 0
	for i, hole := range holes {
		if !hole.Overlaps(p) {
			continue
		}
		if Contains(hole, p) {
			return rest
		}
		holes[inside], holes[i] = hole, holes[inside]
		inside++
	}
	if inside == 0 {
		return append(rest, p)
	}

	low, high := Halves(p)
	return appendOutside(appendOutside(rest, low, holes[:inside]), high, holes[:inside])
}

// Halves splits p, which must have more than one address.
func Halves(p netip.Prefix) (low, high netip.Prefix) {
	low = netip.PrefixFrom(p.Addr(), p.Bits()+1)
	high = netip.PrefixFrom(Last(low).Next(), p.Bits()+1)
	return low, high
}

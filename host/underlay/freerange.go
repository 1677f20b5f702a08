package underlay

import (
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// FreeRange returns a private range that overlaps none of the host's networks and nothing in avoid, with the given
// prefix length if possible. It is invalid if there is none.
func FreeRange(bits int, avoid []netip.Prefix) (netip.Prefix, error) {
	n, err := Read()
	if err != nil {
		return netip.Prefix{}, err
	}
	taken := slices.Concat(n.otherTableDsts, n.ruleDsts, avoid)
	for _, o := range n.mainRoutes {
		taken = append(taken, o.Route)
	}
	free, _ := freeRange(taken, bits)
	return free, nil
}

// freeSpaces are the candidates for FreeRange. Even a smaller range from the first row is preferred to the second
// row, which is carrier-grade NAT space for hosts whose VPN claims all private networks. Clouds and container
// runtimes allocate from the low end of 10.0.0.0/8, and Docker from the next two networks.
var freeSpaces = [][]netip.Prefix{
	{netip.MustParsePrefix("10.64.0.0/10"), netip.MustParsePrefix("10.128.0.0/9"),
		netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16")},
	{netip.MustParsePrefix("100.64.0.0/10")},
}

// freeRange returns the first prefix in freeSpaces that overlaps nothing in taken. If none has the given length, it
// tries smaller ranges.
func freeRange(taken []netip.Prefix, bits int) (netip.Prefix, bool) {
	// A default route overlaps everything, but claims no network.
	taken = slices.DeleteFunc(slices.Clone(taken), isDefaultRoute)

	// No range smaller than this is suggested, unless the caller has asked for one.
	const smallest = 20
	for _, spaces := range freeSpaces {
		for bits, maxBits := bits, max(bits, smallest); bits <= maxBits; bits++ {
			for _, space := range spaces {
				first := netip.PrefixFrom(space.Addr(), bits)
				for p := first; bits >= space.Bits() && space.Contains(p.Addr()); p = After(p) {
					if !slices.ContainsFunc(taken, p.Overlaps) {
						return p, true
					}
				}
			}
		}
	}
	return netip.Prefix{}, false
}

// After returns the next prefix of the same length.
func After(p netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(prefixes.Last(p).Next(), p.Bits())
}

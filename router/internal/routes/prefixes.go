package routes

import (
	"net/netip"
	"slices"
	"strings"

	"weft/internal/prefixes"
)

// Subtract returns the fewest prefixes that cover the addresses of the IPv4 prefix p outside holes, in order.
func Subtract(p netip.Prefix, holes []netip.Prefix) []netip.Prefix {
	var inside []netip.Prefix
	for _, h := range holes {
		if prefixes.Contains(h, p) {
			return nil
		}
		if h.Overlaps(p) {
			inside = append(inside, h)
		}
	}
	if len(inside) == 0 {
		return []netip.Prefix{p}
	}
	upper := p.Addr().As4()
	upper[p.Bits()/8] |= 0x80 >> (p.Bits() % 8)
	return append(Subtract(netip.PrefixFrom(p.Addr(), p.Bits()+1), inside),
		Subtract(netip.PrefixFrom(netip.AddrFrom4(upper), p.Bits()+1), inside)...)
}

// common returns the prefixes of a that are also in b.
func common(a, b []netip.Prefix) []netip.Prefix {
	return slices.DeleteFunc(slices.Clone(a), func(p netip.Prefix) bool { return !slices.Contains(b, p) })
}

func join(ps []netip.Prefix) string {
	texts := make([]string, len(ps))
	for i, p := range ps {
		texts[i] = p.String()
	}
	return strings.Join(texts, ", ")
}

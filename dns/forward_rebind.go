package dns

import (
	"net"
	"net/netip"
	"slices"

	miekg "github.com/miekg/dns"

	"weft/internal/prefixes"
)

// nonGlobalRanges lists the ranges that are not globally reachable (RFC 6890 and the IANA registries), and the
// deprecated IPv6 site-local range (RFC 3879). Only part of 192.0.0.0/24 is included, because 192.0.0.170 is
// used for NAT64 discovery (RFC 7050).
var nonGlobalRanges = mustPrefixes(
	"0.0.0.0/8", "10.0.0.0/8", "100.64.0.0/10", "127.0.0.0/8", "169.254.0.0/16", "172.16.0.0/12",
	"192.0.0.0/29", "192.0.2.0/24", "192.168.0.0/16", "198.18.0.0/15", "198.51.100.0/24", "203.0.113.0/24",
	"240.0.0.0/4",
	"64:ff9b:1::/48", "100::/64", "2001::/32", "2001:2::/48", "2001:10::/28", "2001:db8::/32", "3fff::/20",
	"fc00::/7", "fe80::/10", "fec0::/10",
)

// ipv4Embeddings lists the IPv6 prefixes that are followed by an embedded IPv4 address: NAT64 (RFC 6052), 6to4
// (RFC 3056), and IPv4-compatible and IPv4-mapped addresses (RFC 4291, 2.5.5), which also cover :: and ::1.
var ipv4Embeddings = mustPrefixes("64:ff9b::/96", "2002::/16", "::/96", "::ffff:0:0/96")

func mustPrefixes(text ...string) (ps []netip.Prefix) {
	for _, s := range text {
		ps = append(ps, netip.MustParsePrefix(s))
	}
	return ps
}

// isGlobal reports whether a result of [unwrapIPv4] is globally reachable.
func isGlobal(a netip.Addr) bool { return !prefixes.AnyContains(nonGlobalRanges, a) }

// unwrapIPv4 returns the IPv4 address embedded in a, or a itself.
func unwrapIPv4(a netip.Addr) netip.Addr {
	if !a.Is6() {
		return a
	}
	for _, p := range ipv4Embeddings {
		if p.Contains(a) {
			b := a.As16()
			return netip.AddrFrom4([4]byte(b[p.Bits()/8:]))
		}
	}
	return a
}

// hasAddress reports whether any address in a reply's answer or additional section satisfies matches. That includes the
// hints of HTTPS and SVCB records, to which browsers connect too. An IPv6 address that embeds an IPv4 address is tested
// as the latter.
func hasAddress(reply *miekg.Msg, matches func(netip.Addr) bool) bool {
	anyMatches := func(ips ...net.IP) bool {
		return slices.ContainsFunc(ips, func(ip net.IP) bool {
			a, ok := netip.AddrFromSlice(ip)
			return ok && matches(unwrapIPv4(a))
		})
	}

	hintMatches := func(s *miekg.SVCB) bool {
		return slices.ContainsFunc(s.Value, func(v miekg.SVCBKeyValue) bool {
			switch v := v.(type) {
			case *miekg.SVCBIPv4Hint:
				return anyMatches(v.Hint...)
			case *miekg.SVCBIPv6Hint:
				return anyMatches(v.Hint...)
			}
			return false
		})
	}

	return slices.ContainsFunc(slices.Concat(reply.Answer, reply.Extra), func(rr miekg.RR) bool {
		switch rr := rr.(type) {
		case *miekg.A:
			return anyMatches(rr.A)
		case *miekg.AAAA:
			return anyMatches(rr.AAAA)
		case *miekg.SVCB:
			return hintMatches(rr)
		case *miekg.HTTPS:
			return hintMatches(&rr.SVCB)
		}
		return false
	})
}

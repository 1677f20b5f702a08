package netpol

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"net/netip"
	"slices"
)

// span is a half-open range of IPv4 addresses.
type span struct{ from, to uint64 }

// parseSpan returns the addresses of a prefix. That of IPv6 has none.
func parseSpan(cidr string) (span, error) {
	p, err := netip.ParsePrefix(cidr)
	if err != nil {
		return span{}, fmt.Errorf("%q is not a prefix such as 192.0.2.0/24", cidr)
	}
	if !p.Addr().Is4() {
		return span{}, nil
	}
	from := uint64(binary.BigEndian.Uint32(p.Masked().Addr().AsSlice()))
	return span{from, from + 1<<(32-p.Bits())}, nil
}

func byStart(a, b span) int { return cmp.Compare(a.from, b.from) }

// spans returns the addresses of a block.
func (b *IPBlock) spans() (out []span, err error) {
	rest, err := parseSpan(b.CIDR)
	if err != nil {
		return nil, err
	}
	holes := make([]span, len(b.Except))
	for i, cidr := range b.Except {
		if holes[i], err = parseSpan(cidr); err != nil {
			return nil, err
		}
	}
	slices.SortFunc(holes, byStart)
	for _, hole := range holes {
		out = append(out, span{rest.from, min(hole.from, rest.to)})
		rest.from = max(rest.from, hole.to)
	}
	return slices.DeleteFunc(append(out, rest), func(s span) bool { return s.from >= s.to }), nil
}

// union returns the first and last addresses of sorted, disjoint ranges that cover the spans.
func union(spans []span) (ranges [][2]netip.Addr) {
	addr := func(n uint64) netip.Addr {
		return netip.AddrFrom4([4]byte(binary.BigEndian.AppendUint32(nil, uint32(n))))
	}
	slices.SortFunc(spans, byStart)
	for i := 0; i < len(spans); {
		s := spans[i]
		for i++; i < len(spans) && spans[i].from <= s.to; i++ {
			s.to = max(s.to, spans[i].to)
		}
		ranges = append(ranges, [2]netip.Addr{addr(s.from), addr(s.to - 1)})
	}
	return ranges
}

package netpol

import (
	"fmt"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// span is the first and the last address of a range. Both are of one family, and IPv4 sorts before IPv6.
type span = [2]netip.Addr

// The indexes of a span.
const spanFirst, spanLast = 0, 1

// parseSpan returns the addresses of a prefix.
func parseSpan(cidr string) (span, error) {
	p, err := netip.ParsePrefix(cidr)
	if err != nil {
		return span{}, fmt.Errorf("%q is not a prefix such as 192.0.2.0/24", cidr)
	}

	return span{p.Masked().Addr(), prefixes.Last(p)}, nil
}

func byStart(a, b span) int { return a[spanFirst].Compare(b[spanFirst]) }

// allowedSpans returns the addresses of the block's prefix without its exceptions, as sorted, disjoint spans.
func (b *IPBlock) allowedSpans() (out []span, err error) {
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

	// rest is the part of the prefix after the holes so far. Each hole that overlaps it emits what lies before the
	// hole, and moves the start of rest past the hole.
	for _, hole := range holes {
		if hole[spanLast].Less(rest[spanFirst]) || rest[spanLast].Less(hole[spanFirst]) {
			continue
		}
		if rest[spanFirst].Less(hole[spanFirst]) {
			out = append(out, span{rest[spanFirst], hole[spanFirst].Prev()})
		}
		if !hole[spanLast].Less(rest[spanLast]) {
			return out, nil
		}
		rest[spanFirst] = hole[spanLast].Next()
	}
	return append(out, rest), nil
}

// mergeSpans returns sorted, disjoint ranges that cover the spans.
func mergeSpans(spans []span) (ranges []span) {
	slices.SortFunc(spans, byStart)
	for _, s := range spans {
		// A span that overlaps or touches the last range extends it.
		n := len(ranges) - 1
		afterGap := n >= 0 && ranges[n][spanLast].Less(s[spanFirst]) && ranges[n][spanLast].Next() != s[spanFirst]
		if n < 0 || afterGap {
			ranges = append(ranges, s)
		} else if ranges[n][spanLast].Less(s[spanLast]) {
			ranges[n][spanLast] = s[spanLast]
		}
	}
	return ranges
}

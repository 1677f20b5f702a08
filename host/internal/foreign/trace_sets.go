package foreign

import (
	"bytes"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// isLiteralSet reports whether a set or map is written inside a rule, as in `tcp dport { 80, 443 }`. A trace reads only
// those, because a named set can be a blocklist with a million elements.
func isLiteralSet(name string) bool {
	return strings.HasPrefix(name, "__set") || strings.HasPrefix(name, "__map")
}

// bounds returns the lowest and the highest value that the field can have.
func (f field) bounds() (low, high []byte) {
	for i, b := range f.value {
		low = append(low, b&f.known[i])
		high = append(high, b|^f.known[i])
	}
	return low, high
}

// atLeast compares the field with a value of the same length.
func (f field) atLeast(value []byte) certainty {
	low, high := f.bounds()
	switch {
	case len(value) != len(low):
		return maybe
	case bytes.Compare(low, value) >= 0:
		return always
	case bytes.Compare(high, value) < 0:
		return never
	}
	return maybe
}

// atMost compares the field with a value of the same length.
func (f field) atMost(value []byte) certainty {
	low, high := f.bounds()
	switch {
	case len(value) != len(low):
		return maybe
	case bytes.Compare(high, value) <= 0:
		return always
	case bytes.Compare(low, value) > 0:
		return never
	}
	return maybe
}

// compare evaluates a comparison of nftables.
func (f field) compare(op expr.CmpOp, value []byte) certainty {
	switch op {
	case expr.CmpOpEq, expr.CmpOpNeq:
		return f.startsWith(value).invertedIf(op == expr.CmpOpNeq)
	case expr.CmpOpGte, expr.CmpOpLt:
		return f.atLeast(value).invertedIf(op == expr.CmpOpLt)
	case expr.CmpOpLte, expr.CmpOpGt:
		return f.atMost(value).invertedIf(op == expr.CmpOpGt)
	}
	return maybe
}

// in looks the field up in a set. The answer is maybe for a concatenation, whose keys are longer than the field, and
// for a single element, which may start an interval without an end.
func (f field) in(elements []nftables.SetElement) certainty {
	otherLength := func(e nftables.SetElement) bool { return len(e.Key) != len(f.value) }
	if len(elements) < 2 || slices.ContainsFunc(elements, otherLength) {
		return maybe
	}
	if slices.ContainsFunc(elements, func(e nftables.SetElement) bool { return e.IntervalEnd }) {
		return f.inIntervals(elements)
	}
	result := never
	for _, e := range elements {
		result = max(result, f.startsWith(e.Key))
	}
	return result
}

// inIntervals is in for a set whose elements are the first key of each interval, and the first key after it.
func (f field) inIntervals(elements []nftables.SetElement) certainty {
	nearest := nftables.SetElement{IntervalEnd: true}
	for _, e := range elements {
		switch f.atLeast(e.Key) {
		case never:
		case maybe:
			return maybe
		case always:
			order := bytes.Compare(e.Key, nearest.Key)
			if order > 0 || (order == 0 && !e.IntervalEnd) {
				nearest = e
			}
		}
	}
	return certain(!nearest.IntervalEnd)
}

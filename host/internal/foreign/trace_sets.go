package foreign

import (
	"bytes"
	"encoding/binary"
	"slices"
	"strings"

	"github.com/google/nftables"
	"github.com/google/nftables/expr"
)

// isNamedAddressSet reports whether a lookup uses a named set whose keys may include an address. weft never reads such
// a set, which can have a million elements. before are the expressions that precede the lookup in its rule.
func isNamedAddressSet(l *expr.Lookup, before []expr.Any) bool {
	// These are the names of anonymous sets, which are written in the rule itself.
	if strings.HasPrefix(l.SetName, "__set") || strings.HasPrefix(l.SetName, "__map") {
		return false
	}

	// The key consists of what has been loaded since the previous condition, so walk back to that.
	for _, e := range slices.Backward(before) {
		switch x := e.(type) {
		case *expr.Cmp, *expr.Range:
			return false // this ends the previous condition
		case *expr.Lookup:
			return x.IsDestRegSet // so does this, unless it maps to a part of the key
		case *expr.Payload:
			// The transport header, the protocol and the conntrack state hold no address of the packet. Any other
			// header or conntrack field may.
			if x.Base != expr.PayloadBaseTransportHeader && !isProtocol(x) {
				return true
			}
		case *expr.Ct:
			if x.Key != expr.CtKeySTATE {
				return true
			}
		case *opaqueExpr:
			return true
		}
	}
	return false
}

// mappedEffect decodes the value of a verdict map's element: the attribute NFTA_VERDICT_CODE, and for a jump or goto
// NFTA_VERDICT_CHAIN. Without a value, the packet may pass.
func mappedEffect(value []byte) (e effect, chain string) {
	const codeAt, codeEnd, chainAt = 4, 8, 12
	if len(value) < codeEnd {
		return passes, ""
	}
	if len(value) > chainAt {
		chain, _, _ = strings.Cut(string(value[chainAt:]), "\x00")
	}
	code := int32(binary.BigEndian.Uint32(value[codeAt:]))
	return verdictEffect(expr.VerdictKind(code)), chain
}

// bounds returns the lowest and the highest value that the field can have.
func (v partialValue) bounds() (low, high []byte) {
	for i, b := range v.value {
		low = append(low, b&v.knownBits[i])
		high = append(high, b|^v.knownBits[i])
	}
	return low, high
}

// atLeast compares the field with a value of the same length.
func (v partialValue) atLeast(value []byte) certainty {
	low, high := v.bounds()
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
func (v partialValue) atMost(value []byte) certainty {
	low, high := v.bounds()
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
func (v partialValue) compare(op expr.CmpOp, value []byte) certainty {
	switch op {
	case expr.CmpOpEq, expr.CmpOpNeq:
		return v.startsWith(value).invertedIf(op == expr.CmpOpNeq)
	case expr.CmpOpGte, expr.CmpOpLt:
		return v.atLeast(value).invertedIf(op == expr.CmpOpLt)
	case expr.CmpOpLte, expr.CmpOpGt:
		return v.atMost(value).invertedIf(op == expr.CmpOpGt)
	}
	return maybe
}

// lookUp reports how certain the value is to be in a set, and also returns the element if it is certain.
func (v partialValue) lookUp(elements []nftables.SetElement) (certainty, nftables.SetElement) {
	// The keys of a concatenation are longer than the value, whose other fields are unknown.
	otherLength := func(e nftables.SetElement) bool { return len(e.Key) != len(v.value) }
	if slices.ContainsFunc(elements, otherLength) {
		return maybe, nftables.SetElement{}
	}
	if slices.ContainsFunc(elements, func(e nftables.SetElement) bool { return e.IntervalEnd }) {
		return v.lookUpInterval(elements)
	}

	// A single element may start an interval that has no end, and a set without elements may have failed to be read.
	result := never
	if len(elements) < 2 {
		result = maybe
	}
	for _, e := range elements {
		result = max(result, v.startsWith(e.Key))
		if result == always {
			return always, e
		}
	}
	return result, nftables.SetElement{}
}

// lookUpInterval is lookUp for a set whose elements are the first key of each interval, and the first key after it. The
// nearest element at or below the value decides.
func (v partialValue) lookUpInterval(elements []nftables.SetElement) (certainty, nftables.SetElement) {
	nearest := nftables.SetElement{IntervalEnd: true}
	for _, e := range elements {
		switch v.atLeast(e.Key) {
		case never:
		case maybe:
			return maybe, nftables.SetElement{}
		case always:
			order := bytes.Compare(e.Key, nearest.Key)
			if order > 0 || (order == 0 && !e.IntervalEnd) {
				nearest = e
			}
		}
	}
	return certaintyOf(!nearest.IntervalEnd), nearest
}

package payload

import (
	"cmp"
	"fmt"
	"net/netip"
)

// DualStack states which of a host's IPv4 addresses have an IPv6 counterpart: all that it has in a subnet, apart from
// the exceptions. So a container that starts normally adds no entry. Entries of kind oplog.KindIPv6 hold the version,
// the Op, a flags byte (bit 0: Except), the address and the prefix length.
type DualStack struct {
	Prefix netip.Prefix // the subnet, or with Except an address and the length of its subnet
	Except bool
}

// Compare orders values by prefix.
func (d DualStack) Compare(o DualStack) int {
	return cmp.Or(d.Prefix.Compare(o.Prefix), cmp.Compare(d.flagsByte(), o.flagsByte()))
}

func (d DualStack) flagsByte() byte {
	if d.Except {
		return 1
	}
	return 0
}

func (d DualStack) isValid() bool {
	return d.Prefix.IsValid() && d.Prefix.Addr().Is4() && (d.Except || d.Prefix == d.Prefix.Masked())
}

// EncodeDualStack returns the payload that sets or deletes a value.
func EncodeDualStack(op Op, d DualStack) ([]byte, error) {
	if !d.isValid() {
		return nil, fmt.Errorf("encode the dual-stack subnet %v: %w", d.Prefix, ErrMalformed)
	}
	return append([]byte{version, byte(op), d.flagsByte()}, EncodePrefix(d.Prefix)...), nil
}

// ParseDualStack parses the payload of a value.
func ParseDualStack(b []byte) (Op, DualStack, error) {
	op, b, err := cutOp(b)
	if err != nil {
		return 0, DualStack{}, err
	}

	// The flags byte comes first, and only its bit 0 is defined.
	if len(b) == 0 || b[0] > 1 {
		return 0, DualStack{}, ErrMalformed
	}

	// The address is followed by the prefix length, and nothing else.
	addr, rest, err := cutAddr(b[1:])
	if err != nil || len(rest) != 1 {
		return 0, DualStack{}, ErrMalformed
	}

	d := DualStack{netip.PrefixFrom(addr, int(rest[0])), b[0] == 1}
	if !d.isValid() {
		return 0, DualStack{}, ErrMalformed
	}
	return op, d, nil
}

package payload

import (
	"cmp"
	"fmt"
	"net/netip"

	"weft/internal/bools"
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
	return cmp.Or(d.Prefix.Compare(o.Prefix), cmp.Compare(bools.Int(d.Except), bools.Int(o.Except)))
}

func (d DualStack) isValid() bool {
	return d.Prefix.IsValid() && d.Prefix.Addr().Is4() && (d.Except || d.Prefix == d.Prefix.Masked())
}

// EncodeDualStack returns the payload that sets or deletes a value.
func EncodeDualStack(op Op, d DualStack) ([]byte, error) {
	if !d.isValid() {
		return nil, fmt.Errorf("encode the dual-stack subnet %v: %w", d.Prefix, ErrMalformed)
	}
	return appendPrefix([]byte{version, byte(op), byte(bools.Int(d.Except))}, d.Prefix), nil
}

// ParseDualStack parses the payload of a value.
func ParseDualStack(b []byte) (Op, DualStack, error) {
	in := readHeader(b, version)
	d := DualStack{Except: in.readFlag(), Prefix: in.readPrefix()}
	return finish(&in, d, d.isValid())
}

package payload

import (
	"fmt"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"
)

// MaxNetworkName is the length limit of Network.Name, in bytes.
const MaxNetworkName = 255

// Network is a Docker network on one host. Each host announces its set of them in entries of kind
// oplog.KindNetwork: the version, the Op, a flags byte (bit 0: Assigned), the subnet's address and
// prefix length, and the name after its length.
type Network struct {
	Name     string       `json:"Name"`
	Subnet   netip.Prefix `json:"Subnet"`
	Assigned bool         `json:"Assigned"` // weft chose the subnet, because the network was created without one
}

// Valid reports whether n can be announced. Its name is shown on other hosts, so it must be printable.
func (n Network) Valid() bool {
	return n.Name != "" && len(n.Name) <= MaxNetworkName && utf8.ValidString(n.Name) &&
		!strings.ContainsFunc(n.Name, func(r rune) bool { return !unicode.IsPrint(r) }) &&
		n.Subnet.IsValid() && n.Subnet == n.Subnet.Masked()
}

// EncodeNetwork returns the payload that sets or deletes a network.
func EncodeNetwork(op Op, n Network) ([]byte, error) {
	if !n.Valid() {
		return nil, fmt.Errorf("encode network %.64q with subnet %v: %w", n.Name, n.Subnet, ErrMalformed)
	}

	// The third byte holds the flags.
	b := []byte{version, byte(op), 0}
	if n.Assigned {
		b[2] = 1
	}
	b = append(appendAddr(b, n.Subnet.Addr()), byte(n.Subnet.Bits()), byte(len(n.Name)))
	return append(b, n.Name...), nil
}

// ParseNetwork parses the payload of a network.
func ParseNetwork(b []byte) (Op, Network, error) {
	op, b, err := cutOp(b)
	if err != nil {
		return 0, Network{}, err
	}

	// The flags byte comes first, and only its bit 0 is defined.
	if len(b) == 0 || b[0] > 1 {
		return 0, Network{}, ErrMalformed
	}
	n := Network{Assigned: b[0] == 1}

	// The subnet's address and prefix length follow, and then the name.
	addr, b, err := cutAddr(b[1:])
	if err != nil || len(b) == 0 {
		return 0, Network{}, ErrMalformed
	}
	n.Subnet = netip.PrefixFrom(addr, int(b[0]))

	if n.Name, b, err = cutString(b[1:]); err != nil || len(b) > 0 || !n.Valid() {
		return 0, Network{}, ErrMalformed
	}
	return op, n, nil
}

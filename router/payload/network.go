package payload

import (
	"fmt"
	"net/netip"
	"strings"
	"unicode"
	"unicode/utf8"

	"weft/internal/bools"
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

	b := appendPrefix([]byte{version, byte(op), byte(bools.Int(n.Assigned))}, n.Subnet)
	return appendString(b, n.Name), nil
}

// ParseNetwork parses the payload of a network.
func ParseNetwork(b []byte) (Op, Network, error) {
	in := readHeader(b, version)
	n := Network{Assigned: in.readFlag(), Subnet: in.readPrefix(), Name: in.readString()}
	return finish(&in, n, n.Valid())
}

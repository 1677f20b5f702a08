package payload

import (
	"cmp"
	"fmt"
	"net/netip"
	"strings"
)

// Route offers one network of the mesh a prefix outside it. A gateway announces its routes in entries of kind
// oplog.KindRoute: the version, the Op, the prefix's address and length, and the network after its length.
// Entries of kind oplog.KindStandby have the same form, without a network.
type Route struct {
	Prefix netip.Prefix
	// Network is a name or a subnet. An entry without one reports that the gateway cannot reach the prefix at present;
	// its other entries stay, so that no host takes the prefix for withdrawn.
	Network string
}

// Compare orders routes by prefix and network. A prefix comes before those that it contains.
func (r Route) Compare(o Route) int {
	return cmp.Or(r.Prefix.Compare(o.Prefix), strings.Compare(r.Network, o.Network))
}

// Valid reports whether r can be announced. Other hosts quote its network in commands, so it must be safe in a shell.
func (r Route) Valid() bool {
	const safe = "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ0123456789_.-/"
	// Trim leaves nothing exactly if every character is safe.
	return r.Prefix.IsValid() && r.Prefix == r.Prefix.Masked() && !r.Prefix.Addr().Is4In6() &&
		len(r.Network) <= MaxNetworkName && strings.Trim(r.Network, safe) == ""
}

// EncodeRoute returns the payload that sets or deletes a route.
func EncodeRoute(op Op, r Route) ([]byte, error) {
	if !r.Valid() {
		return nil, fmt.Errorf("encode route %v for network %.64q: %w", r.Prefix, r.Network, ErrMalformed)
	}
	b := appendPrefix(newHeader(op), r.Prefix)
	return appendString(b, r.Network), nil
}

// ParseRoute parses the payload of a route.
func ParseRoute(b []byte) (Op, Route, error) {
	in := readHeader(b, version)
	r := Route{Prefix: in.readPrefix(), Network: in.readString()}
	return finish(&in, r, r.Valid())
}

package payload

import (
	"cmp"
	"fmt"
	"net/netip"
)

// Role is what an address means to access rules. Each host announces the roles of its addresses in entries of kind
// oplog.KindRole: the version, the Op, the RoleKind in one byte, and the address.
type Role struct {
	Kind RoleKind
	Addr netip.Addr
}

// RoleKind is the meaning of a Role. Hosts ignore kinds that they do not know.
type RoleKind uint8

// The kinds of roles.
const (
	RolePublisher RoleKind = 1 // connections from the host's published ports have this source address
	RoleGuarded   RoleKind = 2 // the container has access rules
)

// Compare orders roles by kind and address.
func (r Role) Compare(o Role) int { return cmp.Or(cmp.Compare(r.Kind, o.Kind), r.Addr.Compare(o.Addr)) }

// EncodeRole returns the payload that sets or deletes a role.
func EncodeRole(op Op, r Role) ([]byte, error) {
	if !r.Addr.IsValid() {
		return nil, fmt.Errorf("encode a role without an address: %w", ErrMalformed)
	}
	return appendAddr([]byte{version, byte(op), byte(r.Kind)}, r.Addr.Unmap()), nil
}

// ParseRole parses the payload of a role.
func ParseRole(b []byte) (Op, Role, error) {
	in := readHeader(b, version)
	r := Role{Kind: RoleKind(in.U8()), Addr: in.readAddr()}
	return finish(&in, r, r.Addr.IsValid())
}

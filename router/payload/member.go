package payload

import (
	"net/netip"
	"strings"
)

// Membership states that a host has members of a group in a subnet.
type Membership struct {
	Subnet netip.Prefix
	Group  netip.Addr // a multicast address, Broadcast or EveryGroup
}

var (
	// Broadcast is the group of all containers in a subnet. It also covers the subnet's broadcast address.
	Broadcast = netip.AddrFrom4([4]byte{255, 255, 255, 255})
	// EveryGroup stands for all multicast groups. No program can join this address.
	EveryGroup = netip.AddrFrom4([4]byte{224, 0, 0, 0})
)

// Name returns the record that announces m.
func (m Membership) Name() NameKey {
	return NameKey{Type: TypeMember, Data: m.Subnet.String() + " " + m.Group.String()}
}

// Membership decodes a TypeMember record.
func (k NameKey) Membership() (m Membership, err error) {
	subnet, group, _ := strings.Cut(k.Data, " ")
	m.Subnet, err = netip.ParsePrefix(subnet)
	if err == nil {
		m.Group, err = netip.ParseAddr(group)
	}

	isGroup := m.Group.Is4() && (m.Group.IsMulticast() || m.Group == Broadcast)
	// Only the canonical text is valid, so that one membership cannot be announced as several records.
	if err != nil || m.Name().Data != k.Data || m.Subnet != m.Subnet.Masked() || !isGroup {
		return Membership{}, ErrMalformed
	}
	return m, nil
}

package attach

import (
	"context"
	"net/netip"
	"slices"

	"weft/ipam"
)

// ReserveNode gives the host an address of its own in the default subnet, unless it has a usable one. It replaces
// an address that is among lostAllocs, is not in the default subnet, or lies in a more specific subnet that has come
// into use. Like any allocation, it blocks until the mesh has space for this host.
func (m *Manager) ReserveNode(ctx context.Context, lostAllocs []ipam.Allocation) error {
	if a := m.store.get(NodeKey); a != nil {
		p, subnet := a.Addrs[0], m.opts.Space.DefaultSubnet()
		lost := slices.ContainsFunc(lostAllocs, func(s ipam.Allocation) bool { return s.Addr == p })
		moved := subnet.IsValid() && p.Masked() != subnet
		if !lost && !moved && overlapWarning(nodeID, p, m.opts.Subnets.InUse()) == "" {
			return nil
		}
		if err := m.ReleaseNode(ctx); err != nil {
			return err
		}
	}

	p, err := m.reserve(ctx, nodeID, ipam.AddrArg{Kind: ipam.ArgDefault})
	if err == nil {
		m.opts.Log.Info("allocated the node address", "address", p)
	}
	return err
}

// ReleaseNode releases the host's own address, if it has one.
func (m *Manager) ReleaseNode(ctx context.Context) error {
	a := m.store.get(NodeKey)
	if a == nil {
		return nil
	}
	_, err := m.unreserve(ctx, nodeID, netip.Addr{})
	if err == nil {
		m.opts.Log.Info("released the node address", "address", a.Addrs[0])
	}
	return err
}

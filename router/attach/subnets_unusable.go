package attach

import (
	"cmp"
	"context"
	"fmt"
	"net/netip"
	"slices"

	"weft/api"
	"weft/api/report"
	"weft/host"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/router/networks"
)

// minSubnetBits is the shortest prefix of a new subnet that is not inside the mesh's range. No private range is larger,
// so the host's route to a larger subnet would divert its traffic to public addresses.
const minSubnetBits = 8

// obtainChecked claims or allocates an address, unless its subnet fails checkSubnet.
func obtainChecked(ctx context.Context, m *Manager, key string, arg ipam.AddrArg) (ipam.Allocation, bool, error) {
	space := m.opts.Space
	if err := m.store.checkSubnet(cmp.Or(arg.Prefix, space.DefaultSubnet()), space.Range()); err != nil {
		return ipam.Allocation{}, false, err
	}
	return space.Allocate(ctx, key, arg)
}

// checkSubnet returns an error if workloads must not get addresses in the subnet of p. An invalid p, such as a default
// subnet that is not known yet, and an IPv6 one are left to the allocator.
func (s *store) checkSubnet(p, meshRange netip.Prefix) error {
	if !p.Addr().Is4() {
		return nil
	}

	const tip = "check the address and its prefix length, as in 10.32.1.5/24"
	subnet := p.Masked()
	if err := host.CheckRoute(subnet); err != nil {
		return api.BadRequest(tip, "cannot use %v: the subnet %v %v", p, subnet, err)
	}

	// A subnet that this host already uses stays usable, however large it is.
	if p.Bits() < minSubnetBits && !prefixes.Contains(meshRange, subnet) && !s.usesSubnet(subnet) {
		return api.BadRequest(tip, "cannot use %v: a subnet larger than /%d must be inside the mesh's range",
			p, minSubnetBits)
	}
	return nil
}

// usesSubnet reports whether a Docker network or an attachment of this host has that subnet.
func (s *store) usesSubnet(subnet netip.Prefix) bool {
	for _, record := range s.allNetworks() {
		if record.Subnet == subnet {
			return true
		}
	}
	inSubnet := func(p netip.Prefix) bool { return p.Masked() == subnet }
	return slices.ContainsFunc(s.all(), func(a *attachment) bool { return slices.ContainsFunc(a.Addrs, inSubnet) })
}

// isUnusable reports whether the subnet of an address overlaps a reserved range, so that the host's routes and firewall
// cannot include it. Releases up to 0.7.0 stored such addresses.
func isUnusable(p netip.Prefix) bool { return host.CheckRoute(p.Masked()) != nil }

// Unusable returns the stored addresses whose subnets overlap a reserved range, sorted. The caller must treat them as
// [UnusableAddrs.Lost].
func Unusable(m *Manager) (all []ipam.Allocation) {
	m.store.with(func(tx *storeTx) {
		for _, a := range tx.attached {
			for _, p := range a.Addrs {
				if isUnusable(p) {
					all = append(all, a.allocation(p))
				}
			}
		}
	})
	slices.SortFunc(all, func(a, b ipam.Allocation) int { return a.Addr.Compare(b.Addr) })
	return all
}

// unusableNotices names the workloads that have the addresses of Unusable.
func unusableNotices(m *Manager) (out []report.Notice) {
	for _, alloc := range Unusable(m) {
		a := m.store.get(alloc.Container)
		if a == nil {
			continue
		}
		out = append(out, report.Notice{
			Code: report.NoticeAddressLost,
			Message: fmt.Sprintf("the address %v of %s is disconnected, because its subnet %v",
				alloc.Addr, a.holderName(), host.CheckRoute(alloc.Addr.Masked())),
			Hint: unusableHint(&m.opts, a, alloc.Addr),
		})
	}
	return out
}

// unusableHint says how to remove an unusable address.
func unusableHint(o *Options, a *attachment, p netip.Prefix) string {
	switch {
	case a.isOwn():
		return fmt.Sprintf("remove the setting that requested it, as in: weft hide ip:%v", p)
	case a.isReservation():
		alloc := a.allocation(p)
		return a.relocationHint(networks.Misplaced{Allocation: alloc}, o.Domain, o.RunDir)
	}
	return fmt.Sprintf("weft detach ip:%v %s", p, a.commandArg())
}

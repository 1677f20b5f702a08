package ipam

import (
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// Users put static IPs at both ends of a subnet, or outside a network's --ip-range. Such an address is unavailable
// while its owner is down, so grants avoid them, and they depend on no additional host.
const (
	endBits         = 4   // an end has 16 addresses
	minSizeWithEnds = 256 // smaller subnets cannot spare their ends
)

// subnetEnds returns the first and last 16 addresses of subnet, and of the subnets in use that contain it.
func subnetEnds(subnet netip.Prefix, inUse []netip.Prefix) (out []netip.Prefix) {
	for _, p := range append([]netip.Prefix{subnet}, inUse...) {
		if prefixes.Contains(p, subnet) && addrCount(p) >= minSizeWithEnds {
			bits := p.Addr().BitLen() - endBits
			out = append(out, netip.PrefixFrom(p.Addr(), bits), netip.PrefixFrom(prefixes.Last(p), bits).Masked())
		}
	}
	return prefixes.Sorted(out)
}

// Pool is the part of a subnet from which a network's containers are allocated: Docker's --ip-range. Hosts request
// space in the Range as if it were a subnet.
type Pool struct{ Subnet, Range netip.Prefix }

// SetPools sets the pools known in the mesh. A subnet can have several, if hosts have created its network with
// different ranges.
func (al *Allocator) SetPools(pools []Pool) { al.pools = pools }

// poolRanges returns the ranges of a subnet's pools, as far as they are in the mesh's range.
func (al *Allocator) poolRanges(subnet netip.Prefix) (out []netip.Prefix) {
	for _, p := range al.pools {
		if p.Subnet == subnet && isNarrower(p.Range, subnet) && prefixes.Contains(al.wholeRange, p.Range) {
			out = append(out, p.Range)
		}
	}
	return out
}

// confinedTo returns the ranges from which grants for a subnet come, or nil for all of it. No pool confines the
// default subnet or the mesh's range, on which other networks depend.
func (al *Allocator) confinedTo(subnet netip.Prefix) []netip.Prefix {
	if subnet == al.wholeRange || subnet == al.defaultSubnet {
		return nil
	}
	return al.poolRanges(subnet)
}

// isPoolRange reports whether p is the range of a pool.
func (al *Allocator) isPoolRange(p netip.Prefix) bool {
	return slices.ContainsFunc(al.pools, func(o Pool) bool { return o.Range == p && o.Subnet != p })
}

// Supply returns what this host, whose allocator is al, grants to a host that requests space in a subnet. It is
// [Ledger.Donate], but prefers the subnet's pools: earlier releases request a whole subnet even if their network has
// a range.
func (l *Ledger) Supply(to HostID, al *Allocator, subnet netip.Prefix) []Grant {
	inUse := al.InUse()
	for _, p := range append(al.confinedTo(subnet), subnet) {
		if gs := l.Donate(to, al.Used, p, inUse...); len(gs) > 0 {
			return gs
		}
	}
	return nil
}

package ipam

import (
	"net/netip"
	"slices"
	"sort"

	"weft/internal/prefixes"
)

// availableBlocks returns, in order, the owned blocks available to containers of a subnet: those inside it, but outside
// any more specific subnet in use. A container with such an address could reach both subnets.
func availableBlocks(owned []netip.Prefix, subnet netip.Prefix, inUse []netip.Prefix) (blocks []netip.Prefix) {
	var narrower []netip.Prefix
	for _, p := range inUse {
		if isNarrower(p, subnet) {
			narrower = append(narrower, p)
		}
	}

	// A host with hundreds of networks has as many blocks, so each block meets only the subnets that overlap it.
	narrower = prefixes.Outermost(narrower)
	for _, p := range owned {
		if q, ok := intersect(p, subnet); ok {
			blocks = append(blocks, prefixes.Subtract(q, overlapping(narrower, q))...)
		}
	}
	return blocks
}

// overlapping returns those of some sorted, disjoint prefixes that overlap p.
func overlapping(sorted []netip.Prefix, p netip.Prefix) []netip.Prefix {
	reaches := func(i int) bool { return sorted[i].Overlaps(p) || p.Addr().Less(sorted[i].Addr()) }
	first := sort.Search(len(sorted), reaches)
	end := first
	for end < len(sorted) && sorted[end].Overlaps(p) {
		end++
	}
	return sorted[first:end]
}

// isNarrower reports whether p is a part of subnet, and not all of it.
func isNarrower(p, subnet netip.Prefix) bool { return p != subnet && prefixes.Contains(subnet, p) }

// SetInUse sets the subnets in use in the mesh. Those of local containers may be omitted.
func (al *Allocator) SetInUse(subnets []netip.Prefix) { al.subnetsInUse = subnets }

// InUse returns the subnets known to be in use, possibly with duplicates.
func (al *Allocator) InUse() []netip.Prefix {
	out := slices.Clone(al.subnetsInUse)
	for _, e := range al.entries {
		// Neighboring entries mostly share a subnet, so this drops most duplicates cheaply.
		if p := e.Addr.Masked(); e.heldUntil.IsZero() && (len(out) == 0 || out[len(out)-1] != p) {
			out = append(out, p)
		}
	}
	return out
}

// IsFull reports whether this host has no free address in its default subnet.
func (al *Allocator) IsFull() bool { return !al.HasFree(al.defaultSubnet) }

// SubnetsWithLastFree returns the subnets in use that contain this host's only free addresses in its default subnet.
// Containers that specify no subnet cannot get those addresses.
func (al *Allocator) SubnetsWithLastFree() (subnets []netip.Prefix) {
	if !al.IsFull() {
		return nil
	}

	for _, p := range al.InUse() {
		if isNarrower(p, al.defaultSubnet) && !slices.Contains(subnets, p) && al.HasFree(p) {
			subnets = append(subnets, p)
		}
	}
	return subnets
}

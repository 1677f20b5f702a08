package ipam

import (
	"net/netip"

	"weft/internal/prefixes"
)

// A host's first grant in a subnet is 1/firstGrantShare of it, within these bounds: 256 addresses of
// a /18 or larger, 16 of a /22 and 4 of a /24.
const (
	firstGrantShare = 64
	minFirstGrant   = 4
	maxFirstGrant   = 256
)

// grantLimit returns how many addresses of a subnet a host may be granted at once: a first grant, or
// as many as it has there already. It is a power of two, so that a grant can be a single prefix.
func (r *Ring) grantLimit(to HostID, subnet netip.Prefix, inUse []netip.Prefix) float64 {
	inRange, _ := intersect(subnet, r.Whole())
	first := min(max(addrCount(inRange)/firstGrantShare, minFirstGrant), maxFirstGrant)
	has := totalAddrs(availableBlocks(r.Owned(to), subnet, inUse))
	return floorPowerOfTwo(max(first, has))
}

// AmpleFirst reorders donors so that those which can easily spare a full grant for self come first.
// The others would split their own small blocks.
func (r *Ring) AmpleFirst(donors []HostID, self HostID, subnet netip.Prefix, inUse ...netip.Prefix) []HostID {
	sums := r.addrsByOwner(subnet)
	enough := 4 * r.grantLimit(self, subnet, inUse)

	var ample, others []HostID
	for _, o := range donors {
		if sums[o] >= enough {
			ample = append(ample, o)
		} else {
			others = append(others, o)
		}
	}
	return append(ample, others...)
}

// Usage is how much of its space in a subnet a host has allocated.
type Usage struct {
	Subnet netip.Prefix
	Owned  uint64 // addresses that the host may allocate from, outside more specific subnets in use
	Used   uint64 // those of them that are allocated or on hold
}

// Low reports whether at least half of the space is used.
func (u Usage) Low() bool { return u.Used >= u.Owned/2 }

func (u Usage) freeCount() float64 { return float64(u.Owned - u.Used) }

// Usage returns the usage of the default subnet, followed by that of every other subnet in which the
// allocator has chosen an address for a container.
func (al *Allocator) Usage() (out []Usage) {
	inUse := al.InUse()
	for _, subnet := range al.activeSubnets() {
		out = append(out, al.usageIn(subnet, inUse))
	}
	return out
}

// activeSubnets returns the default subnet and those in which the allocator has chosen an address.
func (al *Allocator) activeSubnets() []netip.Prefix {
	subnets := []netip.Prefix{al.defaultSubnet}
	seen := map[netip.Prefix]bool{al.defaultSubnet: true}
	for _, e := range al.entries {
		if p := e.Addr.Masked(); !e.Claimed && e.heldUntil.IsZero() && !seen[p] {
			seen[p], subnets = true, append(subnets, p)
		}
	}
	return subnets
}

// usageIn counts this host's addresses in a subnet, outside the more specific ones among inUse.
func (al *Allocator) usageIn(subnet netip.Prefix, inUse []netip.Prefix) Usage {
	u := Usage{Subnet: subnet}
	var owned float64
	for _, q := range availableBlocks(al.usableBlocks, subnet, inUse) {
		owned += addrCount(q)
		// The entries are sorted, so those of a block lie between the indexes of its first and last address.
		first, _ := al.findEntry(q.Addr())
		end, lastTaken := al.findEntry(prefixes.Last(q))
		if lastTaken {
			end++
		}
		u.Used += uint64(end - first)
	}

	u.Owned = saturatingUint64(owned)
	return u
}

// Fraction returns which fraction of the range's addresses in a subnet belongs to matching owners.
func (r *Ring) Fraction(subnet netip.Prefix, match func(HostID) bool) float64 {
	var matched, all float64
	for o, n := range r.addrsByOwner(subnet) {
		all += n
		if match(o) {
			matched += n
		}
	}
	return matched / max(all, 1)
}

package ipam

import (
	"math"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// MaxKeepers is the number of hosts that keep a reserve of free addresses in the range and in each subnet. Two
// would survive one failure; the third covers a keeper that is dead and has not been removed yet.
const MaxKeepers = 3

// reserveSize returns how many addresses of a subnet a keeper is granted at once. It is a power of two: 32 of a
// /24, 128 of a /22, and a sixteenth of a /21 or larger. In the default range, two such grants fill half of the top
// quarter.
func (r *Ring) reserveSize(subnet netip.Prefix) float64 {
	inRange, _ := intersect(subnet, r.Whole())
	n := addrCount(inRange)
	return max(n/16, min(n/8, 128), minFirstGrant)
}

// lowWater returns the number of free addresses in a subnet below which a keeper refills its reserve. No host
// supplies a reserve from below this mark, and no host above it requests space ahead of use, so free space never
// moves in a circle.
func (r *Ring) lowWater(subnet netip.Prefix) float64 { return r.reserveSize(subnet) / 2 }

// Keepers returns the hosts that keep reserves: the MaxKeepers largest owners that are willing to. A reserve makes
// its keeper one of the largest owners, so hosts that join later do not displace it. It also remains a keeper while
// it is unreachable; otherwise each outage would strand another reserve.
func (r *Ring) Keepers(willing, reachable func(HostID) bool) (keepers []HostID) {
	sums := r.addrsByOwner(r.Whole())
	mark := r.lowWater(r.Whole())
	for _, o := range r.ownersByShare(r.Whole()) {
		if willing(o) && (reachable(o) || sums[o] >= mark) {
			keepers = append(keepers, o)
			if len(keepers) == MaxKeepers {
				break
			}
		}
	}
	return keepers
}

// Purpose is the reason why a host requests space although no container is waiting.
type Purpose uint8

const (
	// ForReserve refills a keeper's reserve, from which the other hosts allocate when the owner of a subnet fails.
	ForReserve Purpose = iota + 1
	// ForGrowth extends the space in a subnet in which the host allocates.
	ForGrowth
	// ForNetwork obtains a first grant in a network that the host has but does not use yet, so that it can start
	// containers there during a partition.
	ForNetwork
)

// Preallocation is a supply of free addresses that a host maintains in one subnet.
type Preallocation struct {
	Subnet  netip.Prefix
	Purpose Purpose
}

// Preallocations returns the subnets in which this host obtains free addresses before a container needs them, so that
// it can allocate while other hosts are unreachable. Each has a [Purpose], and they come in this order:
//
//	ForReserve   if isKeeper is set: this host is one of the few that hold spare addresses for all the others
//	ForGrowth    the subnets in which this host allocates
//	ForNetwork   its other networks
//
// networks has a prefix for each of this host's networks, even one without containers. It is the network's subnet, or
// the part of it to which Docker's --ip-range confines allocation, which is called a [Pool].
func (al *Allocator) Preallocations(isKeeper bool, networks []netip.Prefix) (out []Preallocation) {
	addEligible := func(purpose Purpose, subnets []netip.Prefix) {
		for _, p := range prefixes.Sorted(subnets) {
			// Other hosts can supply only what is in the mesh's range. The size rules out Docker's --aux-address, which
			// is announced as a subnet of one address.
			if prefixes.Contains(al.wholeRange, p) && addrCount(p) >= minFirstGrant {
				out = append(out, Preallocation{p, purpose})
			}
		}
	}

	if isKeeper {
		addEligible(ForReserve, al.reserveSubnets())
	}

	// activeSubnets misses the pools, because it leaves out static IPs, and an address from a pool is recorded as a
	// static IP. So add each pool in which this host has an address.
	active := al.activeSubnets()
	for _, p := range networks {
		if al.isPoolRange(p) && al.Used(p) && !slices.Contains(active, p) {
			active = append(active, p)
		}
	}
	// This host already allocates in these, so they skip the checks of addEligible.
	for _, p := range active {
		out = append(out, Preallocation{p, ForGrowth})
	}

	isActive := func(p netip.Prefix) bool { return slices.Contains(active, p) }
	addEligible(ForNetwork, slices.DeleteFunc(slices.Clone(networks), isActive))
	return out
}

// reserveSubnets returns where a keeper holds reserves: in the whole range, in each subnet in use, and in their pools.
// A subnet whose grants come only from its pools needs no reserve of its own.
func (al *Allocator) reserveSubnets() (subnets []netip.Prefix) {
	for _, p := range prefixes.Sorted(append(al.separateSubnets(), al.wholeRange)) {
		subnets = append(subnets, al.poolRanges(p)...)
		if al.confinedTo(p) == nil {
			subnets = append(subnets, p)
		}
	}
	return subnets
}

// separateSubnets returns the subnets that have their own reserves, and do not count towards that of a wider one. The
// default subnet is among them even without containers, because no network is assigned a subnet inside it.
func (al *Allocator) separateSubnets() []netip.Prefix { return append(al.InUse(), al.defaultSubnet) }

// NeedsRefill reports whether this host should request space for a stock.
func (al *Allocator) NeedsRefill(s Preallocation) bool {
	if s.Purpose == ForReserve {
		return al.usageIn(s.Subnet, al.separateSubnets()).freeCount() < al.ring.lowWater(s.Subnet)
	}
	u := al.usageIn(s.Subnet, al.InUse())
	if s.Purpose == ForNetwork {
		return u.Owned == 0
	}
	return u.Low() && u.freeCount() < al.ring.lowWater(s.Subnet)
}

// Suppliers returns the hosts that own enough of a subnet to supply a stock, largest first. In a subnet that is
// divided among many hosts there are none, so no requests are sent. First grants leave the MaxKeepers largest owners
// a keeper's minimum, or a network on many hosts would use up the reserves before it has a container.
func (al *Allocator) Suppliers(s Preallocation) []HostID {
	addrs := al.ring.addrsByOwner(s.Subnet)
	minOwned := float64(minFirstGrant)
	if s.Purpose == ForReserve {
		// A donor of reserves keeps its own minimum, and grants no block below the smallest size.
		minOwned = al.ring.lowWater(s.Subnet) + al.ring.smallestReserveBlock(s.Subnet)
	}

	owners := al.ring.ownersByShare(s.Subnet)
	var spared []HostID
	// The largest owners supply a first grant only if they stay above a keeper's minimum afterwards.
	if s.Purpose == ForNetwork {
		plenty := al.ring.lowWater(s.Subnet) + al.ring.grantLimit(al.self, s.Subnet, nil)
		spared = slices.DeleteFunc(slices.Clone(owners[:min(len(owners), MaxKeepers)]),
			func(o HostID) bool { return addrs[o] >= plenty })
	}

	return slices.DeleteFunc(owners,
		func(o HostID) bool { return o == al.self || addrs[o] < minOwned || slices.Contains(spared, o) })
}

// smallestReserveBlock keeps a crowded subnet from being passed on address by address, each with its own route.
func (r *Ring) smallestReserveBlock(subnet netip.Prefix) float64 {
	return max(r.reserveSize(subnet)/16, 1)
}

// DonateReserves returns what this host, whose allocator is al, grants to a keeper that refills its reserves in some
// subnets. It serves them in order, until it has more than enough grants. Each grant is valid without the others. The
// caller's obligations are those of Donate.
func (l *Ledger) DonateReserves(to HostID, al *Allocator, subnets []netip.Prefix, enough int) (grants []Grant) {
	var served []netip.Prefix
	unaccepted := l.unacceptedBy(to)
	for _, subnet := range subnets {
		// The ledger lacks the grants of this call, so in an overlapping subnet it could choose the same blocks again.
		if len(grants) > enough || slices.ContainsFunc(served, subnet.Overlaps) {
			continue
		}

		// The keeper repeats a request whose reply it has missed, but will find the earlier grants in the oplog.
		if len(unaccepted) > 0 && len(availableBlocks(unaccepted, subnet, al.separateSubnets())) > 0 {
			continue
		}
		if reserve := l.donateReserve(to, al, subnet); len(reserve) > 0 {
			grants, served = append(grants, reserve...), append(served, subnet)
		}
	}
	return grants
}

// unacceptedBy returns the blocks that this host has granted to another, which may still accept them and has not.
func (l *Ledger) unacceptedBy(to HostID) (blocks []netip.Prefix) {
	voidUpTo := max(l.lastTakeoverVersion(l.self), l.lastTakeoverVersion(to))
	for _, g := range l.validGrants {
		if g.From == l.self && g.To == to && g.Version > voidUpTo && !l.hasAcceptFact[g] {
			blocks = append(blocks, g.Prefix)
		}
	}
	return blocks
}

// donateReserve is DonateReserves for one subnet. It chooses blocks as Donate does, and only from the free space that
// exceeds a keeper's own minimum. In a subnet with pools, it grants only from those.
func (l *Ledger) donateReserve(to HostID, al *Allocator, subnet netip.Prefix) []Grant {
	subnet = subnet.Masked()
	if to.IsZero() || to == l.self || !subnet.IsValid() {
		return nil
	}

	ranges := al.confinedTo(subnet)
	if ranges == nil {
		return l.reserveIn(to, al, subnet)
	}

	// The keeper does not know the pools, so it measures its reserve by the whole subnet and would drain them.
	for _, p := range ranges {
		if l.usableRing.addrsByOwner(p)[to] >= l.usableRing.lowWater(p) {
			continue
		}
		if gs := l.reserveIn(to, al, p); len(gs) > 0 {
			return gs
		}
	}
	return nil
}

// reserveIn is donateReserve for a subnet without pools, or the range of a pool.
func (l *Ledger) reserveIn(to HostID, al *Allocator, subnet netip.Prefix) []Grant {
	ring, excluded := l.usableRing, al.separateSubnets()
	smallest := ring.smallestReserveBlock(subnet)
	surplus := min(al.usageIn(subnet, excluded).freeCount()-ring.lowWater(subnet), ring.reserveSize(subnet))
	if surplus < smallest {
		return nil
	}

	d := donation{subnet: subnet, isUsed: al.Used, requesterBlocks: ring.Owned(to), maxAddrs: floorPowerOfTwo(surplus)}
	d.collectFreeBlocks(ring.Owned(l.self), excluded, smallest)
	return l.liftVersions(d.takeGrants(ring, l.self, to, d.maxAddrs))
}

// floorPowerOfTwo rounds a positive number down to a power of two.
func floorPowerOfTwo(n float64) float64 {
	_, exp := math.Frexp(n)
	return math.Ldexp(1, exp-1)
}

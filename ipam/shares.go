package ipam

import (
	"cmp"
	"maps"
	"math"
	"net/netip"
	"slices"
)

// Share is one owner's portion of the range.
type Share struct {
	Owner     HostID
	Addresses uint64  // number of addresses, saturating at math.MaxUint64
	Fraction  float64 // of the whole range, 0 to 1
}

// Shares returns each owner's share of the range, sorted by owner.
func (r *Ring) Shares() []Share {
	var out []Share
	for o, n := range r.addrsByOwner(r.Whole()) {
		out = append(out, Share{Owner: o, Addresses: saturatingUint64(n), Fraction: n / addrCount(r.wholeRange)})
	}
	slices.SortFunc(out, func(a, b Share) int { return a.Owner.Compare(b.Owner) })
	return out
}

// Donors returns the hosts other than self that own space in subnet, largest share first, with ties ordered by ID.
func (r *Ring) Donors(self HostID, subnet netip.Prefix) []HostID {
	return slices.DeleteFunc(r.ownersByShare(subnet), func(h HostID) bool { return h == self })
}

// ownersByShare returns the hosts that own space in subnet, in the order of Donors.
func (r *Ring) ownersByShare(subnet netip.Prefix) []HostID {
	sums := r.addrsByOwner(subnet)
	largestFirst := func(a, b HostID) int { return cmp.Or(cmp.Compare(sums[b], sums[a]), a.Compare(b)) }
	return slices.SortedFunc(maps.Keys(sums), largestFirst)
}

// ShuffledDonors returns the donors in random order, weighted by their share, so that concurrent requesters spread
// their load. draw must return uniform numbers in [0, 1). See Efraimidis and Spirakis, "Weighted random sampling with a
// reservoir", 2006.
func (r *Ring) ShuffledDonors(self HostID, subnet netip.Prefix, draw func() float64) []HostID {
	sums := r.addrsByOwner(subnet)
	out := r.Donors(self, subnet)
	keys := make(map[HostID]float64, len(out))
	for _, o := range out {
		// An exponential variate divided by the weight tends to be smaller for a larger share.
		keys[o] = -math.Log1p(-draw()) / sums[o]
	}
	slices.SortStableFunc(out, func(a, b HostID) int { return cmp.Compare(keys[a], keys[b]) })
	return out
}

// DonorsWithSurplus returns the owners that have more than twice as much of a subnet as self. Speculative requests go
// only to them. Their grants even out the shares, so such requests terminate; hosts with equal shares would exchange
// free space indefinitely.
func (r *Ring) DonorsWithSurplus(owners []HostID, self HostID, subnet netip.Prefix) []HostID {
	sums := r.addrsByOwner(subnet)
	return slices.DeleteFunc(slices.Clone(owners), func(o HostID) bool { return sums[o] <= 2*sums[self] })
}

// addrsByOwner counts the addresses per owner within a prefix.
func (r *Ring) addrsByOwner(in netip.Prefix) map[HostID]float64 {
	sums := make(map[HostID]float64)
	for _, p := range r.Blocks() {
		if q, ok := intersect(p.Prefix, in); ok {
			sums[p.Owner] += addrCount(q)
		}
	}
	return sums
}

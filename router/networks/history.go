package networks

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"time"

	"weft/internal/advice"
	"weft/internal/prefixes"
	"weft/internal/walltime"
	"weft/router/payload"
)

// Limits of the subnets that a host keeps for removed networks in which it has no address.
const (
	maxReserved   = 64
	reservedShare = 8 // they cover at most one part in this many of the addresses
)

// maxSpare limits the subnets that a host remembers for reuse, after they have dropped out of the quota.
//
// Hosts never return their grants and reserves, so each subnet that was ever used adds about nine allowed IPs on every
// host, and one more for each host beyond three that had its network. With reuse, the mesh uses at most maxReserved
// subnets more than were ever in use at the same time. The exceptions are each distinct --subnet, the unused subnets
// taken while the arbiter does not answer, and spare subnets that fail isReusable, as happens once about 30 hosts have
// had grants in one.
const maxSpare = 256

// defaultShare says that spare subnets leave one address in this many to the default network.
const defaultShare = 4

// Quota limits the subnets that are kept for removed networks. Callers offer it the most recently removed one first.
type Quota struct {
	subnetsLeft   int
	addressesLeft uint64
}

// QuotaOf returns the quota for the subnets within a prefix: the range for assigned subnets, and the default subnet for
// those that were chosen with --subnet.
func QuotaOf(whole netip.Prefix) Quota {
	return Quota{maxReserved, prefixes.Size(whole) / reservedShare}
}

// Take reports whether a subnet fits into what remains of the quota, and if so deducts it.
func (q *Quota) Take(subnet netip.Prefix) bool {
	size := prefixes.Size(subnet)
	if q.subnetsLeft == 0 || size > q.addressesLeft {
		return false
	}
	q.subnetsLeft, q.addressesLeft = q.subnetsLeft-1, q.addressesLeft-size
	return true
}

// networkKey identifies a network in the history.
type networkKey struct {
	Name   string
	Subnet netip.Prefix
}

func (k networkKey) compare(o networkKey) int {
	return cmp.Or(cmp.Compare(k.Name, o.Name), k.Subnet.Compare(o.Subnet))
}

// historyRecord is what the history holds of a network.
type historyRecord struct {
	Assigned bool      `json:"Assigned,omitempty"`
	Removed  time.Time `json:"Removed,omitzero"` // zero while a host announces the network
	// Superseded is set once the name had another subnet, or the subnet another name. It is cleared only if another
	// host or Docker has the network again, so that two hosts never take turns in announcing conflicting ones.
	Superseded bool `json:"Superseded,omitempty"`
	// Spare is set, with Superseded, once the subnet is no longer reserved for the name. A new network reuses it.
	Spare bool `json:"Spare,omitempty"`
}

// history holds the networks that this host has seen in the mesh, including removed ones.
type history map[networkKey]historyRecord

// observation is the mesh's present state, from which history.afterObserving derives the next history.
type observation struct {
	Space
	live            []payload.Network         // of Docker on this host, and announced by other hosts
	holdersBySubnet map[netip.Prefix][]string // see selection.holdersBySubnet
	now             time.Time
}

// afterObserving returns the next history, without modifying h. Networks that exist are recorded. A removed one stays
// while this host has an address in it. Otherwise, as far as the limits allow, its subnet is first reserved, so that
// the network gets it back when it is created again, and later spare, which offers it to any new network.
func (h history) afterObserving(seen observation) history {
	live := indexNetworks(seen.live)
	out := history{}
	// The default subnet belongs to no single network, and so is not recorded.
	for _, n := range seen.live {
		if n.Subnet != seen.Default && n.Subnet.Addr().Is4() && n.Valid() {
			k := networkKey{n.Name, n.Subnet}
			out[k] = historyRecord{Assigned: n.Assigned || out[k].Assigned, Superseded: live.supersedes(k)}
		}
	}

	// The clock may have been set back, but a new removal must not seem older than the recorded ones.
	for _, r := range h {
		seen.now = walltime.NotBefore(r.Removed, seen.now)
	}

	var unused []networkKey
	for k, last := range h {
		if _, exists := out[k]; exists {
			continue
		}
		rec, keep := seen.recordOfRemoved(k, last, live)
		if !keep {
			continue
		}

		out[k] = rec
		if len(seen.holdersBySubnet[k.Subnet]) == 0 {
			unused = append(unused, k)
		}
	}

	out.limitUnused(unused, seen.Space)
	return out
}

// networkIndex holds the subnets of each name, and the names of each subnet.
type networkIndex struct {
	subnets map[string][]netip.Prefix
	names   map[netip.Prefix][]string
}

func indexNetworks(all []payload.Network) networkIndex {
	x := networkIndex{map[string][]netip.Prefix{}, map[netip.Prefix][]string{}}
	for _, n := range all {
		x.subnets[n.Name] = append(x.subnets[n.Name], n.Subnet)
		x.names[n.Subnet] = append(x.names[n.Subnet], n.Name)
	}
	return x
}

// supersedes reports whether a network's name has another subnet, or its subnet another name.
func (idx networkIndex) supersedes(k networkKey) bool {
	return slices.ContainsFunc(idx.subnets[k.Name], func(p netip.Prefix) bool { return p != k.Subnet }) ||
		slices.ContainsFunc(idx.names[k.Subnet], func(name string) bool { return name != k.Name })
}

// recordOfRemoved returns the next record of a network that no longer exists, and whether to keep it. The first row
// that applies decides:
//
//	its subnet is spare                                       it stays so until something uses it again
//	this host has an address in it                            it does not count as removed
//	it is explicit, superseded, or overlaps another subnet    it is forgotten
//	otherwise                                                 its subnet is reserved, since it was first missed
func (seen observation) recordOfRemoved(k networkKey, rec historyRecord, live networkIndex) (historyRecord, bool) {
	rec.Superseded = rec.Superseded || live.supersedes(k)
	isHeld := len(seen.holdersBySubnet[k.Subnet]) > 0
	switch {
	case rec.Spare:
		return rec, len(live.names[k.Subnet]) == 0 && !isHeld && !seen.overlapsOther(k.Subnet)
	case isHeld:
		rec.Removed = time.Time{}
	case !rec.Assigned, rec.Superseded, seen.overlapsOther(k.Subnet):
		return rec, false
	default:
		rec.Removed = cmp.Or(rec.Removed, seen.now)
	}
	return rec, true
}

// limitUnused applies the limits to the reserved and spare subnets in h, whose keys it sorts. The most recently removed
// networks keep their reservations. Older ones become spare, as long as there are few of those and they leave enough
// room to the default network, which gets no address in either kind. The others are deleted.
func (h history) limitUnused(unused []networkKey, space Space) {
	slices.SortFunc(unused, h.newestFirst)
	quota := QuotaOf(space.Range)
	spareCount := 0
	defaultMinimum := size(space.Range) / defaultShare
	addrsLeft := size(space.Range) - defaultMinimum - countWithin(space.narrowSubnetsInUse(), space.Range)

	for _, k := range unused {
		if !slices.Contains(space.InUse, k.Subnet) {
			addrsLeft -= size(k.Subnet)
		}
		switch r := h[k]; {
		case !r.Spare && quota.Take(k.Subnet):
			// The subnet stays reserved, and Take has deducted it from the quota.
		case spareCount == maxSpare || addrsLeft < 0:
			delete(h, k)
		default:
			r.Spare, r.Superseded = true, true
			h[k], spareCount = r, spareCount+1
		}
	}
}

// newestFirst orders removed networks.
func (h history) newestFirst(a, b networkKey) int {
	return cmp.Or(h[b].Removed.Compare(h[a].Removed), a.Subnet.Compare(b.Subnet))
}

// spareSubnets returns the spare subnets, the longest unused first.
func (h history) spareSubnets() (out []netip.Prefix) {
	spare := slices.DeleteFunc(slices.Collect(maps.Keys(h)), func(k networkKey) bool { return !h[k].Spare })
	slices.SortFunc(spare, h.newestFirst)
	for _, k := range slices.Backward(spare) {
		out = append(out, k.Subnet)
	}
	return out
}

// narrowSubnetsInUse returns the outermost subnets in use that are narrower than the range.
func (s Space) narrowSubnetsInUse() []netip.Prefix {
	isWide := func(p netip.Prefix) bool { return p.Bits() <= s.Range.Bits() }
	return prefixes.Outermost(slices.DeleteFunc(slices.Clone(s.InUse), isWide))
}

// overlapsOther reports whether a different subnet in use, narrower than the range, overlaps p.
func (s Space) overlapsOther(p netip.Prefix) bool {
	return slices.ContainsFunc(s.InUse, func(o netip.Prefix) bool {
		return o != p && o.Bits() > s.Range.Bits() && o.Overlaps(p)
	})
}

// matching returns the sorted networks that are not superseded and for which keep returns true.
func (h history) matching(keep func(payload.Network) bool) (out []payload.Network) {
	for k, r := range h {
		if n := (payload.Network{Name: k.Name, Subnet: k.Subnet, Assigned: r.Assigned}); !r.Superseded && keep(n) {
			out = append(out, n)
		}
	}
	slices.SortFunc(out, compareNetworks)
	return out
}

// strandedConflicts returns a conflict for each network that now has another subnet, while addresses of this host
// remain in the old one.
func (h history) strandedConflicts(r Registry, held map[netip.Prefix][]string) (out []Conflict) {
	all := r.distinctNetworks()
	for _, k := range slices.SortedFunc(maps.Keys(h), networkKey.compare) {
		exists := slices.ContainsFunc(all, func(n payload.Network) bool { return k == networkKey{n.Name, n.Subnet} })
		if now := r.subnetOf(k.Name); now.IsValid() && !exists && len(held[k.Subnet]) > 0 {
			out = append(out, Conflict{
				Text: "the network " + k.Name + " has moved from " + k.Subnet.String() + " to " + now.String() +
					", so it is unreachable for " + listSorted(slices.Clone(held[k.Subnet])),
				Hint: "take them off the network and add them again, after which a client needs its new file, " +
					"or recreate it with --subnet " + k.Subnet.String() + advice.ReplaceNetwork,
			})
		}
	}
	return out
}

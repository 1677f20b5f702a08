package ipam

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/internal/bools"
	"weft/internal/prefixes"
)

// maxDonation limits the blocks of one donation. Each block is an oplog entry and an allowed IP, and
// the small ones at the end of a long list are hardly worth it.
const maxDonation = 8

// Donate chooses the addresses that the host `from` grants to the host `to`, which has requested more in subnet (the
// zero Prefix: anywhere in the range). The result is nil if there is nothing to grant.
//
// A first grant is small, a later one doubles what `to` has in the subnet, and none exceeds half of what `from` owns
// there. A request for a single address gets that address.
//
// Two kinds of space are never granted: a block for which hasAllocation is true, and a more specific subnet among
// activeSubnets. For example, a request in a /16 leaves a /24 within it to the containers of that /24.
//
// The caller writes the grants to its oplog, and sets the ring that contains them, before it allocates again.
func Donate(
	ring *Ring, from, to HostID, hasAllocation func(netip.Prefix) bool,
	subnet netip.Prefix, activeSubnets ...netip.Prefix,
) []Grant {
	if to.IsZero() || from == to {
		return nil
	}
	if !subnet.IsValid() {
		subnet = ring.Whole()
	}
	subnet = subnet.Masked()

	d := donation{
		subnet:          subnet,
		isUsed:          hasAllocation,
		requesterBlocks: ring.Owned(to),
		maxAddrs:        ring.grantLimit(to, subnet, activeSubnets),
	}
	const smallestBlock = 1 // even a single free address is worth granting
	d.collectFreeBlocks(ring.Owned(from), activeSubnets, smallestBlock)

	// owned counts all of the donor's addresses in the subnet, and available those outside the more specific subnets.
	owned := totalAddrs(availableBlocks(ring.Owned(from), subnet, nil))
	available := totalAddrs(availableBlocks(ring.Owned(from), subnet, activeSubnets))

	// The limits below would round a single address down to nothing.
	if subnet.IsSingleIP() {
		return d.takeGrants(ring, from, to, available)
	}

	// Give at most half of owned, and three quarters of available. Half of available would fragment the grant: in a /16
	// with one small subnet in use, that is just short of a /17, and so takes a /18, a /19, a /20 and so on.
	return d.takeGrants(ring, from, to, min(d.maxAddrs, owned/2, available*3/4))
}

// takeGrants grants up to left addresses from the best free blocks, in at most maxDonation grants.
func (d *donation) takeGrants(ring *Ring, from, to HostID, left float64) (out []Grant) {
	for len(d.freeBlocks) > 0 && len(out) < maxDonation && left >= 1 {
		slices.SortFunc(d.freeBlocks, freeBlock.compare)
		b := d.freeBlocks[0].prefix
		d.freeBlocks = d.freeBlocks[1:]
		if n := addrCount(b); n <= left {
			left -= n
			out = append(out, Grant{Prefix: b, From: from, To: to, Version: nextVersion(ring.highestVersionIn(b))})
			continue
		}

		// The block is larger than what is left, so it has at least two addresses. Its halves compete with the other
		// blocks.
		low, high := prefixes.Halves(b)
		d.addFreeBlock(low)
		d.addFreeBlock(high)
	}
	return out
}

// Single returns a host's address in a subnet if it owns exactly one, outside more specific subnets in use, and a
// container may have it. A donor grants at most half of its space, so a host that needs this address must request
// it explicitly.
func (r *Ring) Single(o HostID, subnet netip.Prefix, inUse ...netip.Prefix) (one netip.Prefix, ok bool) {
	blocks := availableBlocks(r.Owned(o), subnet.Masked(), inUse)
	if len(blocks) != 1 || !blocks[0].IsSingleIP() {
		return netip.Prefix{}, false
	}
	return blocks[0], !isReservedAddr(blocks[0].Addr(), subnet)
}

// HandOver grants everything that from owns to one host, for a reset. No address may still be in use. Adjacent
// blocks are merged into one grant.
func HandOver(ring *Ring, from, to HostID) []Grant {
	if to.IsZero() || from == to {
		return nil
	}
	var out []Grant
	for _, p := range ring.Owned(from) {
		out = append(out, Grant{Prefix: p, From: from, To: to, Version: nextVersion(ring.highestVersionIn(p))})
	}
	return out
}

// donation is the choice of the blocks for one request.
type donation struct {
	subnet          netip.Prefix
	isUsed          func(netip.Prefix) bool
	requesterBlocks []netip.Prefix // the requester's blocks
	maxAddrs        float64        // the most addresses to grant
	freeBlocks      []freeBlock
}

// collectFreeBlocks finds the unused parts of owned that have at least smallest addresses, outside more specific
// subnets in use. It resorts to the ends of the subnet, which are the first and last 16 addresses of 256 or more, only
// if there are no others.
func (d *donation) collectFreeBlocks(owned, inUse []netip.Prefix, smallest float64) {
	for _, avoided := range [][]netip.Prefix{subnetEnds(d.subnet, inUse), nil} {
		for _, q := range availableBlocks(owned, d.subnet, inUse) {
			for _, p := range prefixes.Subtract(q, avoided) {
				d.addUnusedParts(p)
			}
		}

		d.freeBlocks = slices.DeleteFunc(d.freeBlocks, func(b freeBlock) bool { return addrCount(b.prefix) < smallest })
		if len(d.freeBlocks) > 0 {
			return
		}
	}
}

// addUnusedParts adds the largest free blocks of p. The work is in proportion to the addresses in use, not
// to the size of p.
func (d *donation) addUnusedParts(p netip.Prefix) {
	switch {
	case !d.isUsed(p):
		d.addFreeBlock(p)
	case !p.IsSingleIP():
		low, high := prefixes.Halves(p)
		d.addUnusedParts(low)
		d.addUnusedParts(high)
	}
}

// addFreeBlock adds a free block, unless it consists of a single reserved address.
func (d *donation) addFreeBlock(p netip.Prefix) {
	if p.IsSingleIP() && isReservedAddr(p.Addr(), d.subnet) {
		return
	}

	// The block merges with one of the requester's if that covers its other half within the next larger prefix.
	parent := netip.PrefixFrom(p.Addr(), max(p.Bits()-1, 0)).Masked()
	merges := slices.ContainsFunc(d.requesterBlocks,
		func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Overlaps(parent) })
	d.freeBlocks = append(d.freeBlocks, freeBlock{p, min(addrCount(p), d.maxAddrs), merges})
}

// freeBlock is an aligned block without used addresses, and so a candidate for a grant.
type freeBlock struct {
	prefix           netip.Prefix
	yield            float64 // how much of the grant it can supply
	adjoinsRequester bool    // it is adjacent to one of the requester's blocks
}

// compare orders blocks, best first: those that supply the most of the grant, then those that merge with a block of the
// requester, then the highest. Allocation fills space from below, so grants are packed near the top, and the middle
// stays free for subnets.
func (b freeBlock) compare(o freeBlock) int {
	return cmp.Or(
		cmp.Compare(o.yield, b.yield),
		cmp.Compare(bools.Int(o.adjoinsRequester), bools.Int(b.adjoinsRequester)),
		o.prefix.Addr().Compare(b.prefix.Addr()),
	)
}

package ipam

import (
	"cmp"
	"net/netip"
	"slices"
)

// maxDonation limits the blocks of one donation. Each block is a log entry and an allowed IP, and
// the small ones at the end of a long list are hardly worth it.
const maxDonation = 8

// Donate returns what `from` grants to `to`, which requests space in subnet (the zero Prefix: anywhere
// in the range). A first grant is small, a later one doubles what `to` has there, and none exceeds half
// of what `from` owns there. A request for a single address gets that address.
//
// Free blocks that hold the whole grant are preferred, then larger ones. Among equals, those that merge
// with a block of `to` come first, and then the highest: allocation fills space from below, so grants are
// packed near the top and the middle stays free for subnets. The first and last 16 addresses of a subnet of
// 256 or more are granted only if `from` has no others. Blocks for which used reports an allocated
// address are not granted, nor is space in a more specific subnet that is in use. The result is nil if
// there is nothing to grant.
//
// The caller writes the grants to its log, and sets the ring that contains them, before it
// allocates again.
func Donate(
	ring *Ring, from, to Owner, used func(netip.Prefix) bool, subnet netip.Prefix, inUse ...netip.Prefix,
) []Grant {
	if to.IsZero() || from == to {
		return nil
	}
	if !subnet.IsValid() {
		subnet = ring.Whole()
	}
	subnet = subnet.Masked()

	d := donation{subnet: subnet, used: used, theirs: ring.Owned(to), limit: ring.grantLimit(to, subnet, inUse)}
	var owned, left float64
	for _, p := range ring.Owned(from) {
		if q, ok := intersect(p, subnet); ok {
			owned += countOf(q)
		}
	}
	for q := range room(ring.Owned(from), subnet, inUse) {
		left += countOf(q)
	}

	d.collect(ring.Owned(from), inUse, 1)
	if !subnet.IsSingleIP() {
		// The bound is three quarters, because half of what is left would mostly be many small blocks.
		left = min(d.limit, owned/2, left*3/4)
	}
	return d.grants(ring, from, to, left)
}

// grants takes up to left addresses from the best free blocks.
func (d *donation) grants(ring *Ring, from, to Owner, left float64) (out []Grant) {
	for len(d.free) > 0 && len(out) < maxDonation && left >= 1 {
		slices.SortFunc(d.free, block.compare)
		b := d.free[0].prefix
		d.free = d.free[1:]
		if n := countOf(b); n <= left {
			left -= n
			out = append(out, Grant{Prefix: b, From: from, To: to, Version: after(ring.version(b))})
			continue
		}

		// The block is larger than what is left, so it has at least two addresses.
		low, high := halves(b)
		d.add(low)
		d.add(high)
	}
	return out
}

// Single returns a host's address in a subnet if it owns exactly one, outside more specific subnets in use, and a
// container may have it. A donor grants at most half of its space, so a host that needs this address must request
// it explicitly.
func (r *Ring) Single(o Owner, subnet netip.Prefix, inUse ...netip.Prefix) (one netip.Prefix, ok bool) {
	for q := range room(r.Owned(o), subnet.Masked(), inUse) {
		if ok || !q.IsSingleIP() {
			return netip.Prefix{}, false
		}
		one, ok = q, true
	}
	return one, ok && !reserved(one.Addr(), subnet)
}

// HandOver grants everything that from owns to one host, for a reset. No address may still be in use. Adjacent
// blocks are merged into one grant.
func HandOver(ring *Ring, from, to Owner) []Grant {
	if to.IsZero() || from == to {
		return nil
	}
	var out []Grant
	for _, p := range ring.Owned(from) {
		out = append(out, Grant{Prefix: p, From: from, To: to, Version: after(ring.version(p))})
	}
	return out
}

type donation struct {
	subnet netip.Prefix
	used   func(netip.Prefix) bool
	theirs []netip.Prefix // the requester's blocks
	limit  float64        // the most addresses to grant
	free   []block
}

// collect finds the free blocks of at least the smallest size among those owned, outside more specific subnets in
// use. It resorts to the ends of the subnet only if there are no others.
func (d *donation) collect(owned, inUse []netip.Prefix, smallest float64) {
	for _, avoided := range [][]netip.Prefix{ends(d.subnet, inUse), nil} {
		for q := range room(owned, d.subnet, inUse) {
			eachWithout(q, avoided, func(p netip.Prefix) bool {
				d.addFree(p)
				return true
			})
		}

		d.free = slices.DeleteFunc(d.free, func(b block) bool { return countOf(b.prefix) < smallest })
		if len(d.free) > 0 {
			return
		}
	}
}

// addFree adds the largest free blocks of p. The work is in proportion to the addresses in use, not
// to the size of p.
func (d *donation) addFree(p netip.Prefix) {
	switch {
	case !d.used(p):
		d.add(p)
	case !p.IsSingleIP():
		low, high := halves(p)
		d.addFree(low)
		d.addFree(high)
	}
}

// add adds a free block, unless it consists of a single reserved address.
func (d *donation) add(p netip.Prefix) {
	if p.IsSingleIP() && reserved(p.Addr(), d.subnet) {
		return
	}

	both := netip.PrefixFrom(p.Addr(), max(p.Bits()-1, 0)).Masked()
	merges := slices.ContainsFunc(d.theirs,
		func(q netip.Prefix) bool { return q.Bits() <= p.Bits() && q.Overlaps(both) })
	d.free = append(d.free, block{p, min(countOf(p), d.limit), merges})
}

type block struct {
	prefix netip.Prefix
	yield  float64 // how much of the grant it can supply
	merges bool    // it is adjacent to one of the requester's blocks
}

// compare orders blocks: highest yield first, then those that merge, then highest.
func (b block) compare(o block) int {
	if b.yield == o.yield && b.merges != o.merges {
		if b.merges {
			return -1
		}
		return 1
	}
	return cmp.Or(cmp.Compare(o.yield, b.yield), o.prefix.Addr().Compare(b.prefix.Addr()))
}

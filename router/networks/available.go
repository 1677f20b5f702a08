package networks

import (
	"net/netip"

	"weft/internal/prefixes"
)

// subnetsLeftToDefault is how many subnets' worth of reachable addresses new networks leave to the default subnet.
const subnetsLeftToDefault = 2

// availability rates subnets by how many of their addresses reachable hosts can grant.
type availability struct {
	reachable  []netip.Prefix
	spareAddrs int64 // how many reachable addresses a new network may take from the default subnet
}

// newAvailability rates the subnets of a Space. excluded are those in which the default subnet cannot allocate.
func newAvailability(s Space, excluded []netip.Prefix) availability {
	a := availability{reachable: s.Reachable, spareAddrs: size(s.Range)}
	// A default subnet that is narrower than the range loses nothing to new networks, which never get a part of it.
	if s.Default.Bits() > s.Range.Bits() {
		return a
	}

	a.spareAddrs = countWithin(s.Reachable, s.Range) - subnetsLeftToDefault<<(32-subnetBits(s.Range))
	for _, p := range prefixes.Outermost(excluded) {
		a.spareAddrs -= countWithin(s.Reachable, p)
	}
	return a
}

// isPreferred reports whether reachable hosts own most of a subnet, and the default subnet can do without it.
func (a availability) isPreferred(p netip.Prefix) bool {
	n := countWithin(a.reachable, p)
	return 2*n >= size(p) && n <= a.spareAddrs
}

// hasReserve reports whether reachable hosts own at least a sixteenth of a subnet, which is a keeper's minimum.
func (a availability) hasReserve(p netip.Prefix) bool {
	return 16*countWithin(a.reachable, p) >= size(p)
}

// isUnreachable reports whether only unreachable hosts own a subnet.
func (a availability) isUnreachable(p netip.Prefix) bool { return countWithin(a.reachable, p) == 0 }

// size returns the number of addresses in a prefix. It is signed, because spareAddrs can be negative.
func size(p netip.Prefix) int64 { return int64(prefixes.Size(p)) }

// countWithin returns how many addresses of blocks lie in p. It is signed like size.
func countWithin(blocks []netip.Prefix, p netip.Prefix) int64 {
	return int64(prefixes.CountIn(p, blocks...))
}

package networks

import (
	"net/netip"

	"weft/internal/prefixes"
)

// defaultKeeps is how many subnets' worth of reachable addresses new networks leave to the default subnet.
const defaultKeeps = 2

// availability rates subnets by how many of their addresses reachable hosts can grant.
type availability struct {
	reachable []netip.Prefix
	spare     int64 // how many reachable addresses a new network may take from the default subnet
}

// newAvailability takes the subnets in which the default subnet cannot allocate.
func newAvailability(s Space, excluded []netip.Prefix) availability {
	a := availability{reachable: s.Reachable, spare: size(s.Range)}
	// No network is assigned a part of a default subnet that is narrower than the range.
	if s.Default.Bits() > s.Range.Bits() {
		return a
	}

	a.spare = overlap(s.Reachable, s.Range) - defaultKeeps<<(32-subnetBits(s.Range))
	for _, p := range prefixes.Outermost(excluded) {
		a.spare -= overlap(s.Reachable, p)
	}
	return a
}

// isPreferred reports whether reachable hosts own most of a subnet, and the default subnet can do without it.
func (a availability) isPreferred(p netip.Prefix) bool {
	n := overlap(a.reachable, p)
	return 2*n >= size(p) && n <= a.spare
}

// hasReserve reports whether reachable hosts own at least a keeper's minimum in a subnet.
func (a availability) hasReserve(p netip.Prefix) bool { return 16*overlap(a.reachable, p) >= size(p) }

// isUnreachable reports whether only unreachable hosts own a subnet.
func (a availability) isUnreachable(p netip.Prefix) bool { return overlap(a.reachable, p) == 0 }

// size is signed, because the spare addresses can be negative.
func size(p netip.Prefix) int64 { return int64(prefixes.Size(p)) }

// overlap is signed like size.
func overlap(blocks []netip.Prefix, p netip.Prefix) int64 {
	return int64(prefixes.CountIn(p, blocks...))
}

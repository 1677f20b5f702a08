package core

import (
	"net/netip"
	"slices"

	"weft/dns/directory"
	"weft/internal/prefixes"
	"weft/ipam"
)

// Subnets says which subnets exist. It is immutable, and its zero value is empty.
//
// Whoever hands out addresses, that is the allocator and virtual IPs, must use WithReserved: an address of a wider
// subnet in a reserved one would keep every network from taking that. Everything else asks about isolation or
// routing, where a subnet without members has no effect, and uses InUse or All.
type Subnets struct {
	// InUse are the sorted subnets that any host announces among its DNS records: those of containers and Docker
	// networks, and each auxiliary address as a subnet of its own.
	InUse []netip.Prefix
	// Reserved are the subnets that weft has assigned to networks, including removed ones and spare ones.
	Reserved []netip.Prefix
	// Local are the subnets of this host's Docker networks, in which the allocator keeps a stock of addresses. A
	// network that has had no container here counts with the subnet that its name has in the mesh, and one with
	// --ip-range with that range.
	Local []netip.Prefix
	// Pools are the ranges of all members' networks that were created with --ip-range.
	Pools []ipam.Pool
	// ByName has the networks of all members, and the default one. Of conflicting networks, it has only the one that
	// this host has selected for the subnet.
	ByName directory.Networks
}

// WithReserved returns the subnets that are in use or reserved, sorted.
func (s Subnets) WithReserved() []netip.Prefix {
	return prefixes.Sorted(slices.Concat(s.InUse, s.Reserved))
}

// All returns the subnets that are in use or have a name, sorted.
func (s Subnets) All() []netip.Prefix {
	all := slices.Clone(s.InUse)
	for _, n := range s.ByName.All() {
		all = append(all, n.Subnet)
	}
	return prefixes.Sorted(all)
}

package router

import (
	"slices"

	"weft/ipam"
	"weft/router/attach"
)

// yieldSubnets takes contested subnets from this host's idle Docker networks.
func (r *reconciler) yieldSubnets() error {
	return r.containers.DockerDriver().DropContestedSubnets(r.networks.Yielding(func() []ipam.Allocation {
		_, lost, _ := r.space.Refresh()
		return lost
	}))
}

// withMisplaced returns lostAllocs plus the misplaced addresses: those that would reach another network or a reserved
// range. Like lost addresses, which other hosts have taken over, they stay disconnected and unnamed until they are
// replaced.
func (r *reconciler) withMisplaced(lostAllocs []ipam.Allocation) []ipam.Allocation {
	for _, m := range r.networks.Misplaced() {
		if !slices.Contains(lostAllocs, m.Allocation) {
			lostAllocs = append(lostAllocs, m.Allocation)
		}
	}
	return append(lostAllocs, attach.Unusable(r.containers)...)
}

// foreignAddrs returns the addresses that this host must not announce now.
func (r *reconciler) foreignAddrs() ipam.UnusableAddrs {
	f := r.space.UnusableAddrs()
	f.Lost = r.withMisplaced(f.Lost)
	return f
}

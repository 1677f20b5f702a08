package router

import "net/netip"

// Inherited holds the settings that a router takes from its mesh or its state if the launch does not give them.
type Inherited struct {
	Range, DefaultSubnet netip.Prefix // the mesh's; invalid until the host has joined
	Init                 string       // Options.Init of the last launch that gave it
	Divided              bool         // the range has owners, so consensus=N and seed=… no longer have an effect
}

// Inherited returns the router's inherited settings. Call it after Ready.
func (r *Router) Inherited() Inherited {
	f, ipam := r.mesh.State().Genesis, r.space.Report()
	return Inherited{
		Range:         f.Range,
		DefaultSubnet: f.Subnet,
		Init:          r.member.Init,
		Divided:       ipam != nil && len(ipam.Owners) > 0,
	}
}

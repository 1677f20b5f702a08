package router

import (
	"weft/host"
	"weft/internal/dualstack"
	"weft/router/attach"
	"weft/router/internal/dockersetup"
	"weft/router/internal/ipv6"
	"weft/router/payload"
)

func (r *Router) ipv6Range() dualstack.Range {
	return dualstack.ForMesh(r.member.Secret.MeshID().Control())
}

func (r *Router) newIPv6() *ipv6.Feature {
	return ipv6.New(ipv6.Options{
		Self:    r.id.ID(),
		Range:   r.ipv6Range(),
		Always:  r.o.IPv6,
		Entries: &r.entries,
		Local:   func() []payload.DualStack { return r.containers.DualStack() }, // r.containers is created later
		Check:   host.CheckIPv6,
		Refresh: r.refreshRecord,
	})
}

func (r *Router) attachIPv6() attach.IPv6Options {
	check := func() error {
		largest, _ := r.mtus() // an unknown MTU is 0, which is not checked
		return r.ipv6.Check(largest.device)
	}
	return attach.IPv6Options{
		Prefix:  r.ipv6Range().Prefix(),
		Default: r.o.IPv6,
		IsOwn:   dockersetup.IsOwnNetwork,
		Check:   check,
	}
}

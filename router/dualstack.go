package router

import (
	"net/netip"
	"slices"

	"weft/dns"
	"weft/host"
	"weft/internal/dualstack"
	"weft/router/attach"
	"weft/router/internal/dockersetup"
	"weft/router/internal/ipv6"
	"weft/router/payload"
	"weft/router/report"
)

// This file connects dual-stack workloads to DNS and reports. See ipv6.go for their packets.

func (r *Router) ipv6Range() dualstack.Range {
	return dualstack.ForMesh(r.member.Secret.MeshID().Control())
}

// enableIPv6 applies --ipv6, or refuses it if this host cannot forward IPv6. A low MTU is not fatal, because it
// depends on the peers and may change.
func (r *Router) enableIPv6() error {
	if !r.o.IPv6 {
		return nil
	}
	r.ipv6.use()
	return host.CheckIPv6(0)
}

func (r *Router) newDualStack() *ipv6.Registry {
	return ipv6.New(&r.entries, ipv6.Options{
		Self:    r.id.ID(),
		Local:   func() []payload.DualStack { return r.containers.DualStack() }, // r.containers is created later
		Reaches: r.reachesIPv6,
	})
}

func (r *Router) attachIPv6() attach.IPv6Options {
	return attach.IPv6Options{
		Prefix:  r.ipv6Range().Prefix(),
		Default: r.o.IPv6,
		IsOwn:   dockersetup.IsOwnNetwork,
		Check:   r.checkIPv6,
	}
}

// servedTable adds what this host derives to the mesh's DNS records: virtual IPs and IPv6 addresses.
func (r *Router) servedTable(t *dns.Table) *dns.Table {
	if t = r.balancer.Update(t); !r.dualStack.InUse() {
		return t
	}
	return t.WithIPv6(r.ipv6Range().Prefix(), r.dualStack)
}

// reverseZones returns the ranges whose PTR queries are answered here.
func (r *Router) reverseZones(v *view) []netip.Prefix {
	if !r.dualStack.InUse() {
		return v.Plan.Reverse
	}
	return append(slices.Clone(v.Plan.Reverse), r.ipv6Range().Prefix())
}

// reportIPv6 adds the mesh's IPv6 prefix and the IPv6 addresses of names to a report.
func (r *Router) reportIPv6(rep *report.Report) {
	if !r.dualStack.InUse() {
		return
	}
	mapping := r.ipv6Range()
	rep.Router.IPv6Range = mapping.Prefix()
	if rep.DNS == nil {
		return
	}
	for i, e := range rep.DNS.Entries {
		if e.Subnet.IsValid() && r.dualStack.Has(e.Peer, netip.PrefixFrom(e.Address, e.Subnet.Bits())) {
			rep.DNS.Entries[i].IPv6Address = mapping.Addr(e.Address)
		}
	}
}

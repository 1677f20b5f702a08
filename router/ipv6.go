package router

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"weft/host"
	"weft/internal/dualstack"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
)

// ipv6State is this host's part in dual-stack networks.
type ipv6State struct {
	// used is set from the first dual-stack workload until the router exits, so that short-lived containers do not
	// each rewrite the firewall and the allowed IPs of all peers.
	used atomic.Bool
	// unable means that the last check found that this host cannot carry IPv6.
	unable atomic.Bool
}

// use enables IPv6 on the host from the next pass on.
func (s *ipv6State) use() { s.used.Store(true) }

// features returns what this host advertises. That does not depend on used, so a host's first dual-stack workload need
// not wait for its peers to learn of it.
func (s *ipv6State) features() mesh.Features {
	if s.unable.Load() {
		return 0
	}
	return mesh.FeatureIPv6
}

// checkIPv6 returns an error with a hint if this host cannot carry dual-stack workloads.
func (r *Router) checkIPv6() error {
	largest, _ := r.mtus() // an unknown MTU is 0, which is not checked
	return r.checkIPv6With(largest.device)
}

// checkIPv6With is checkIPv6 for a known MTU. It updates the host's record if the result has changed.
func (r *Router) checkIPv6With(mtu int) error {
	err := host.CheckIPv6(mtu)
	if unable := err != nil; r.ipv6.unable.Swap(unable) != unable {
		r.mesh.Refresh()
	}
	return err
}

// reachesIPv6 reports whether local workloads can use IPv6 with the dual-stack workloads of a host, which may be this
// one. It takes no lock.
func (r *Router) reachesIPv6(id peer.ID) bool {
	v := r.view.Load()
	return v != nil && v.Plan.IPv6Hosts[id]
}

// ipv6Inputs is the part of inputs that concerns IPv6.
type ipv6Inputs struct {
	Range  dualstack.Range // zero: not in use on this host
	Unable bool
}

// observeIPv6 updates the state. Reading sysctls is slow, so a host that does not use IPv6 checks only in its first
// pass. applyMu must be held.
func (r *Router) observeIPv6(local []attach.Local, mtu int) (in ipv6Inputs) {
	if slices.ContainsFunc(local, func(l attach.Local) bool { return len(l.IPv6) > 0 }) {
		r.ipv6.use()
	}
	if r.ipv6.used.Load() {
		in.Range = dualstack.ForMesh(r.member.Secret.MeshID().Control())
	}
	if in.Range.IsValid() || r.view.Load() == nil {
		in.Unable = r.checkIPv6With(mtu) != nil
	}
	return in
}

// publishView makes operations use a new view.
func (r *Router) publishView(v *view) {
	if old := r.view.Swap(v); old != nil && !maps.Equal(old.Plan.IPv6Hosts, v.Plan.IPv6Hosts) {
		r.names.Wake() // AAAA records depend on them
	}
}

// planIPv6 adds IPv6 to a plan that is complete for IPv4. A peer that carries IPv6 gets the twins of its allowed IPs.
func planIPv6(p *plan, in inputs) {
	if p.Host.IPv6 = in.IPv6.Range; !p.Host.IPv6.IsValid() || in.IPv6.Unable {
		return
	}
	carries := make(map[peer.ID]bool, len(in.Hosts))
	for _, h := range in.Hosts {
		carries[h.ID] = h.Record.Has(mesh.FeatureIPv6)
	}
	// A peer may claim the address of a local container. In IPv4, rp_filter keeps it from using that as a source.
	local := map[netip.Prefix]bool{}
	for _, l := range in.Local {
		for _, a := range l.Addrs {
			local[p.Host.IPv6.Subnet(host128(a.Addr()))] = true
		}
	}
	p.IPv6Hosts = map[peer.ID]bool{in.Self: true}
	for i, x := range p.Peers {
		if !carries[x.ID] {
			continue
		}
		allowed := slices.Concat(x.Config.AllowedIPs, p.Host.IPv6.Subnets(x.Config.AllowedIPs))
		allowed = slices.DeleteFunc(allowed, func(a netip.Prefix) bool { return local[a] })
		slices.SortFunc(allowed, netip.Prefix.Compare)
		p.Peers[i].Config.AllowedIPs, p.Peers[i].IPv6 = allowed, true
		if x.MTU >= dualstack.MinMTU {
			p.IPv6Hosts[x.ID] = true
		}
	}
}

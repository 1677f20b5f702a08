package router

import (
	"context"
	"net/netip"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/internal/dockersetup"
	"weft/router/internal/networks"
	"weft/router/payload"
	"weft/router/report"
)

// newNetworks creates the first component, so its callbacks must not be method values of the others.
func (r *Router) newNetworks() (*networks.Tracker, error) {
	members := func() ([]mesh.Host, bool) {
		if v := r.view.Load(); v != nil {
			return v.membersOf(r.mesh.State()), true
		}
		return slices.DeleteFunc(slices.Clone(r.mesh.State().Hosts), func(h mesh.Host) bool { return h.Self }), false
	}
	// The API proxy names its networks after their subnet, and such a name identifies nothing.
	local := func() []payload.Network {
		return slices.DeleteFunc(r.containers.Networks().Named(), func(n payload.Network) bool {
			return n.Name == dockersetup.NetworkName(n.Subnet)
		})
	}
	addresses := func() networks.Space {
		hosts, _ := members()
		legacy := func(h mesh.Host) bool { return !h.Record.Has(mesh.FeatureNetworks) }
		choosesAlone := func(h mesh.Host) bool { return h.Liveness == mesh.Alive && !h.Record.Has(mesh.FeatureArbiter) }
		return networks.Space{
			Legacy:     slices.ContainsFunc(hosts, legacy),
			Arbitrated: !slices.ContainsFunc(hosts, choosesAlone),
			Range:      r.space.Range(),
			Default:    r.space.DefaultSubnet(),
			Occupied:   r.containers.Occupied,
		}
	}
	return networks.NewTracker(&r.entries, networks.Options{
		Self:         r.id.ID(),
		File:         r.db,
		Log:          r.log,
		State:        r.meshState,
		Members:      members,
		InUse:        func() []netip.Prefix { return r.names.InUse() },
		Local:        local,
		LocalSubnets: func() ([]netip.Prefix, []string) { return r.containers.Networks().Subnets() },
		LocalPools:   func() []payload.Pool { return r.containers.Networks().Pools() },
		Holders:      func() map[netip.Prefix][]string { return r.containers.Holders() },
		Space:        addresses,
		Owned:        func(id peer.ID) []netip.Prefix { return r.view.Load().Ring.Owned(ipam.Owner(id)) },
		Responds:     func(id peer.ID) bool { return r.space.Responds(id) },
		Call: func(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error) {
			return r.mesh.Call(ctx, to, method, body)
		},
	})
}

// networkNotices describes failed joins and unintended conflicts between networks.
func (r *Router) networkNotices() []report.Notice {
	out := r.containers.Networks().Problems()
	for _, c := range r.networks.Conflicts() {
		if c.Hint != "" {
			out = append(out, report.Notice{Code: report.NoticeNetworkConflict, Message: c.Text, Hint: c.Hint})
		}
	}
	return out
}

package router

import (
	"net/netip"
	"slices"

	"weft/peer"
	"weft/router/attach"
	"weft/router/doctor"
	"weft/router/internal/directory"
	"weft/router/internal/routes"
)

func (r *Router) newRoutes() (*routes.Feature, error) {
	accept, err := routes.ParseAccept(r.o.AcceptRoutes)
	if err != nil {
		return nil, err
	}
	return routes.New(routes.Options{
		Accept:   accept,
		File:     r.db,
		Log:      r.log,
		Entries:  &r.entries,
		Kernel:   r.host,
		Tunnels:  r.tunnels,
		State:    r.meshState,
		InUse:    r.names.InUse,
		Networks: func() directory.Networks { return r.directory().Networks },
		Poke:     r.Poke,
		Pass:     r.passWarnings,
	})
}

// planRoutes adds the routes to other networks to a plan. It must come last: the rest of the plan takes a peer's
// allowed IPs for addresses that the peer owns.
func planRoutes(p *plan, in routes.Inputs, local []attach.Local) {
	if len(in.Gateways) == 0 {
		return
	}
	addrs := slices.Clone(p.Host.Clients.Addrs)
	for _, l := range local {
		addrs = append(addrs, l.Addrs...)
	}
	for _, a := range addrs {
		if !slices.Contains(in.Local, a.Masked()) {
			in.Local = append(in.Local, a.Masked())
		}
	}
	in.MTUs, in.InUse = map[peer.ID]int{}, slices.Clone(in.InUse)
	for _, x := range p.Peers {
		for _, a := range x.Config.AllowedIPs {
			if a.Addr().Is4() && !in.Range.Contains(a.Addr()) { // a claim, which would override a route
				in.InUse = append(in.InUse, a)
			}
		}
		if in.MTUs[x.ID] = 0; x.MTU < p.Host.MTU {
			in.MTUs[x.ID] = x.MTU
		}
	}
	p.Routes = routes.MakePlan(in)
	p.Host.Routes = p.Routes.Host
	for i, x := range p.Peers {
		for _, r := range p.Host.Routes.Accepted {
			if p.Routes.Via[r.Prefix] == x.ID {
				p.Peers[i].Config.AllowedIPs = append(slices.Clip(p.Peers[i].Config.AllowedIPs), r.Prefix)
			}
		}
	}
}

// explainRoute is for the guard, which is created before the routes.
func (r *Router) explainRoute(source, target netip.Addr) (doctor.Result, peer.ID, bool) {
	return r.routes.Plan().Explain(source, target)
}

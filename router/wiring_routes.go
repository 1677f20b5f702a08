package router

import (
	"net/netip"

	"weft/peer"
	"weft/router/doctor"
	"weft/router/internal/routes"
)

func (r *Router) newRoutes() (*routes.Feature, error) {
	accept, err := routes.ParseAccept(r.o.AcceptRoutes)
	if err != nil {
		return nil, err
	}
	return routes.New(routes.Options{
		Accept:  accept,
		File:    r.db,
		Log:     r.log,
		Entries: &r.entries,
		Kernel:  r.host,
		Tunnels: r.tunnels,
		State:   r.meshState,
		Subnets: r.networks.Snapshot,
		Poke:    r.Poke,
		Pass:    r.passWarnings,
	})
}

// explainRoute is for the guard, which is created before the routes.
func (r *Router) explainRoute(source, target netip.Addr) (doctor.Result, peer.ID, bool) {
	return r.routes.Plan().Explain(source, target)
}

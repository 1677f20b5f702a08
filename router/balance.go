package router

import (
	"net/netip"
	"slices"

	"weft/router/internal/vip"
)

func (r *Router) newBalancer() (*vip.Balancer, error) {
	return vip.New(vip.Options{
		Kernel: r.host,
		File:   r.db,
		Log:    r.log,
		Domain: r.o.Domain,
		InUse:  r.subnetsInUse,
		Poke:   r.Poke,
		Remote: func(a netip.Addr) bool { // WireGuard clients are not behind the bridge
			v := r.view.Load()
			return v != nil &&
				slices.ContainsFunc(v.Clients.Host.Addrs, func(p netip.Prefix) bool { return p.Addr() == a })
		},
	})
}

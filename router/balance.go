package router

import (
	"net/netip"

	"weft/router/internal/vip"
)

func (r *Router) newBalancer() (*vip.Balancer, error) {
	// WireGuard clients are not behind the bridge. Their registry is created later.
	isClient := func(a netip.Addr) bool { return r.clients.HasAddr(a) }
	return vip.New(vip.Options{
		Kernel: r.host,
		File:   r.db,
		Log:    r.log,
		Domain: r.o.Domain,
		InUse:  r.subnetsInUse,
		Poke:   r.Poke,
		Remote: isClient,
	})
}

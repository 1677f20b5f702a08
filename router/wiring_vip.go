package router

import (
	"net/netip"

	"weft/router/attach"
	"weft/router/internal/vip"
)

func (r *Router) newBalancer() (*vip.Balancer, error) {
	// WireGuard clients are not behind the bridge; their registry is created later. Any pod may be the cluster's DNS
	// server, whose answers reach pods on other hosts.
	needsReplicas := func(a netip.Addr) bool {
		v := r.view.Load()
		isPod := v != nil && v.Plan.Pods[a]
		return r.clients.HasAddr(a) || isPod
	}
	return vip.New(vip.Options{
		Kernel:  r.host,
		File:    r.db,
		Log:     r.log,
		Domain:  r.o.Domain,
		Subnets: r.networks.Snapshot,
		Poke:    r.Poke,
		Remote:  needsReplicas,
	})
}

// podAddrs returns the addresses of the Kubernetes pods among local.
func podAddrs(local []attach.Local) map[netip.Addr]bool {
	pods := map[netip.Addr]bool{}
	for _, l := range local {
		if !l.Pod {
			continue
		}
		for _, p := range l.Addrs {
			pods[p.Addr()] = true
		}
	}
	return pods
}

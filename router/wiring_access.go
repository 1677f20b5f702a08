package router

import (
	"context"
	"net/netip"

	"weft/internal/prefixes"
	"weft/internal/workload"
	"weft/peer"
	"weft/router/doctor"
	"weft/router/internal/guard"
	"weft/router/internal/policy"
)

func (r *Router) newGuard() *guard.Guard {
	call := func(ctx context.Context, to peer.ID, method string, body []byte) ([]byte, error) {
		ctx, cancel := r.mesh.WithTimeout(ctx, guard.ExplainTimeout, to) // the mesh is created later
		defer cancel()
		return r.mesh.Call(ctx, to, method, body)
	}
	service := func(ctx context.Context, q workload.ServiceQuery) (workload.Service, error) {
		return workload.FindService(ctx, r.o.RunDir, q)
	}
	refused := func(a netip.Addr) (peer.ID, bool) {
		v := r.view.Load()
		if v == nil {
			return peer.ID{}, false
		}
		owner := peer.ID(v.Ring.Owner(a))
		return owner, !owner.IsZero() && prefixes.AnyContains(r.networks.Refused(owner), a)
	}
	return guard.New(guard.Options{
		Self:          r.id.ID(),
		Domain:        r.o.Domain,
		Log:           r.log,
		Entries:       &r.entries,
		Containers:    r.containers,
		Publisher:     r.exposer.Publisher,
		Names:         r.names.Table,
		Enforced:      r.host.Access,
		Host:          r.plannedHost,
		Route:         r.explainRoute,
		HostLocal:     r.host.Guests,
		Refused:       refused,
		State:         r.meshState,
		Call:          call,
		Poke:          r.Poke,
		IPv6:          r.ipv6Range(),
		VirtualIPs:    r.balancer.Report,
		Service:       service,
		DockerAnswers: r.containers.Networks().EngineAnswers,
	})
}

func (r *Router) newPolicy() *policy.Feature {
	return policy.New(policy.Options{Node: r.o.Node, RunDir: r.o.RunDir, Pass: r.pass, Enforces: r.host.Enforces})
}

func (r *Router) examineAccess(ctx context.Context) []doctor.Result {
	var ports []guard.PublishedPort
	for _, p := range r.exposer.Published() {
		ports = append(ports, guard.PublishedPort(p))
	}
	return r.guard.Examine(ctx, ports)
}

// guardedAddrs is for components that are created before the guard.
func (r *Router) guardedAddrs() map[netip.Addr]bool { return r.guard.Guarded() }

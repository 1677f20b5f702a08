package router

import (
	"context"
	"errors"
	"net"
	"net/netip"

	"weft/peer"
	"weft/router/attach"
	"weft/router/doctor"
	"weft/router/internal/routes"
)

func (r *Router) newRoutes() (*routes.Feature, error) {
	accept, err := routes.ParseAccept(r.o.AcceptRoutes)
	if err != nil {
		return nil, err
	}
	// A route changes what other firewalls must admit, so the last trace is outdated.
	passAndTrace := func(ctx context.Context) []string {
		return mismatchWarnings(errors.Join(r.pass(ctx), r.host.Tracer().Trace()))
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
		Pass:    passAndTrace,
		Refusal: r.host.Refusal,
	})
}

func (r *Router) newRouteDialer() *routes.Dialer {
	var servers []netip.Addr
	for _, all := range r.o.DNSForward {
		for _, s := range all {
			if !r.o.NoDNS {
				servers = append(servers, s.Addr().Unmap())
			}
		}
	}
	return routes.NewDialer(routes.DialerOptions{
		Servers:    servers,
		Key:        attach.RoutedKey,
		Namespaces: attach.Own{Containers: r.containers},
		Plan:       r.routes.Plan,
		Passes:     &r.passes,
		Log:        r.log,
	})
}

// dialForward is for the DNS server, which is created before the routes.
func (r *Router) dialForward(ctx context.Context, network string, server netip.AddrPort) (net.Conn, error) {
	return r.routeDialer.Dial(ctx, network, server)
}

// explainRoute is for the guard, which is created before the routes.
func (r *Router) explainRoute(source, target netip.Addr) (doctor.Result, peer.ID, bool) {
	return r.routes.Plan().Explain(source, target)
}

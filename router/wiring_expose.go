package router

import (
	"context"
	"net/netip"

	"weft/router/attach"
	"weft/router/expose"
)

func (r *Router) newExposer() (*expose.Exposer, error) {
	lost := func() (addrs []netip.Addr) {
		for _, s := range r.foreign().Stray {
			addrs = append(addrs, s.Addr.Addr())
		}
		return addrs
	}
	changes := func() (names, pass <-chan struct{}) {
		_, names = r.names.Table()
		return names, r.passes.Next()
	}
	return expose.New(expose.Options{
		Host:        r.host,
		Containers:  attach.Own{Containers: r.containers},
		File:        r.db,
		Log:         r.log,
		Domain:      r.o.Domain,
		Node:        r.o.Node,
		Directory:   r.directory,
		Lost:        lost,
		Replacement: r.networks.Replacement,
		Changes:     changes,
		MTU:         r.plannedMTU,
		Pass:        r.passWarnings,
	})
}

// afterDrain returns a context that is canceled once ctx is, and the forwarded ports have then been drained. The rest
// of the router runs meanwhile, because a backend may need DNS to finish its request.
func (r *Router) afterDrain(ctx context.Context) (context.Context, context.CancelFunc) {
	drained, cancel := context.WithCancel(context.WithoutCancel(ctx))
	stop := context.AfterFunc(ctx, func() {
		if !r.done.stopped.Load() {
			r.exposer.Drain()
		}
		cancel()
	})
	return drained, func() { stop(); cancel() }
}

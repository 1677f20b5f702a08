package router

import (
	"context"
	"net/netip"

	"weft/router/attach"
	"weft/router/expose"
)

func (w *wiring) newExposer() (*expose.Exposer, error) {
	lost := func() (addrs []netip.Addr) {
		for _, s := range w.reconciler.foreign().Stray {
			addrs = append(addrs, s.Addr.Addr())
		}
		return addrs
	}
	changes := func() (names, pass <-chan struct{}) {
		_, names = w.names.Table()
		return names, w.passes.Next()
	}
	return expose.New(expose.Options{
		Host:        w.host,
		Containers:  attach.Own{Containers: w.containers},
		File:        w.db,
		Log:         w.log,
		Domain:      w.o.Domain,
		Node:        w.o.Node,
		Directory:   w.reconciler.directory,
		Lost:        lost,
		Replacement: w.networks.Replacement,
		Changes:     changes,
		MTU:         w.reconciler.plannedMTU,
		Pass:        w.reconciler.passWarnings,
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

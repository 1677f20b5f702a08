package router

import (
	"context"
	"slices"

	"weft/api"
	"weft/host"
	"weft/router/attach"
)

// keepNodeAddress keeps an address reserved for the host in node mode, and otherwise releases that of an earlier
// launch.
func (r *Router) keepNodeAddress(ctx context.Context) error {
	var last string
	_ = r.passes.Until(ctx, func() bool { // fails only when ctx is done
		var err error
		if r.o.Node {
			err = r.containers.ReserveNode(ctx, r.view.Load().Stray)
		} else {
			err = r.containers.ReleaseNode(ctx)
		}
		problem := api.Describe(err)
		if problem != "" && problem != last && ctx.Err() == nil {
			r.log.Warn("cannot update the node address; retrying", "err", problem)
		}
		last = problem
		return !r.o.Node && err == nil
	})
	return nil
}

// planNode adds node mode to the host's configuration.
func planNode(c *host.Config, local []attach.Local) {
	// An exposure would divert the host's routes to its containers, and with them the replies to their egress.
	c.Node, c.Exposure = host.Node{Enabled: true}, host.Exposure{}
	i := slices.IndexFunc(local, func(l attach.Local) bool { return l.Key == attach.NodeKey })
	if i < 0 || len(local[i].Addrs) == 0 {
		return
	}
	c.Node.Addr = local[i].Addrs[0]
	if k := slices.Index(c.Kept, c.Node.Addr.Addr()); k >= 0 { // unlike other reservations, it is in use here
		c.Kept = slices.Delete(c.Kept, k, k+1)
	}
}

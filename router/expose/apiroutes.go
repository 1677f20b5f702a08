package expose

import (
	"context"

	"weft/api"
	"weft/api/routerclient"
)

// Routes returns the API routes of `weft expose` and `weft hide`.
func (e *Exposer) Routes() []api.Route {
	return []api.Route{
		{Method: "POST", Path: "/expose", Handle: api.WithBody(e.exposeUnlessNode)},
		{Method: "POST", Path: "/hide", Handle: api.WithBody(e.Hide)},
	}
}

// exposeUnlessNode is Expose, except that it refuses to expose a host in node mode, which has a mesh address already.
// Such a host can still publish and import ports.
func (e *Exposer) exposeUnlessNode(
	ctx context.Context, req routerclient.ExposeRequest,
) (routerclient.Addresses, error) {
	if e.opts.Node && req.DNS {
		return routerclient.Addresses{}, cannotResolve("--dns does not work in node mode", publishInstead)
	}
	if e.opts.Node && req.IsAboutHost() {
		return routerclient.Addresses{}, api.Conflict("`weft status` shows its address",
			"this host runs in node mode, so it is on the mesh already")
	}
	return e.Expose(ctx, req)
}

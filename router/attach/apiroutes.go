package attach

import (
	"context"

	"weft/api"
	"weft/api/routerclient"
)

// Routes returns the API routes that attach and detach containers, and reserve addresses.
func (cs *Manager) Routes() []api.Route {
	return []api.Route{
		{Method: "POST", Path: "/attach", Handle: api.WithBody(cs.Attach)},
		{Method: "POST", Path: "/detach", Handle: api.WithBody(cs.postDetach)},
		{Method: "GET", Path: "/ip/{id}", ReadOnly: true, Handle: cs.GetIP},
		{Method: "GET", Path: "/ip/{id}/{ip}/{plen}", ReadOnly: true, Handle: cs.GetIP},
		{Method: "POST", Path: "/ip/{id}", Handle: cs.AllocateIP},
		{Method: "POST", Path: "/ip/{id}/{ip}/{plen}", Handle: cs.AllocateIP},
		{Method: "PUT", Path: "/ip/{id}/{ip}/{plen}", Handle: cs.ClaimIP},
		{Method: "DELETE", Path: "/ip/{id}", Handle: cs.FreeIP},
		{Method: "DELETE", Path: "/ip/{id}/{ip}", Handle: cs.FreeIP},
		{Method: "DELETE", Path: "/ip/{id}/{ip}/{plen}", Handle: cs.FreeIP},
	}
}

func (cs *Manager) postDetach(ctx context.Context, req routerclient.DetachRequest) (any, error) {
	out, err := cs.Detach(ctx, req.Container, req.Addrs)
	if err != nil {
		return nil, err
	}
	cs.opts.Log.Info("container detached", "container", req.Container, "addrs", out.Addresses)
	return out, nil
}

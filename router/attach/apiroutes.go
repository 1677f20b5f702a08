package attach

import (
	"context"

	"weft/api"
	"weft/api/routerclient"
)

// Routes returns the API routes that attach and detach containers, and reserve addresses.
func (cs *Manager) Routes() []api.Route {
	return []api.Route{
		{Method: "POST", Path: "/attach", Handle: cs.postAttach},
		{Method: "POST", Path: "/detach", Handle: cs.postDetach},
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

func (cs *Manager) postAttach(ctx context.Context, q *api.Request) (any, error) {
	var req routerclient.AttachRequest
	if err := q.DecodeJSON(&req); err != nil {
		return nil, err
	}
	return cs.Attach(ctx, req)
}

func (cs *Manager) postDetach(ctx context.Context, q *api.Request) (any, error) {
	var req routerclient.DetachRequest
	if err := q.DecodeJSON(&req); err != nil {
		return nil, err
	}

	out, err := cs.Detach(ctx, req.Container, req.Addrs)
	if err != nil {
		return nil, err
	}
	cs.opts.Log.Info("container detached", "container", req.Container, "addrs", out.Addresses)
	return out, nil
}

package attach

import (
	"context"

	"weft/api"
	"weft/api/routerclient"
)

// Routes returns the API routes that attach and detach containers, and reserve addresses.
func (m *Manager) Routes() []api.Route {
	return []api.Route{
		{Method: "POST", Path: "/attach", Handle: api.WithBody(m.Attach)},
		{Method: "POST", Path: "/detach", Handle: api.WithBody(m.postDetach)},
		{Method: "GET", Path: "/ip/{id}", ReadOnly: true, Handle: m.GetIP},
		{Method: "GET", Path: "/ip/{id}/{ip}/{plen}", ReadOnly: true, Handle: m.GetIP},
		{Method: "POST", Path: "/ip/{id}", Handle: m.AllocateIP},
		{Method: "POST", Path: "/ip/{id}/{ip}/{plen}", Handle: m.AllocateIP},
		{Method: "PUT", Path: "/ip/{id}/{ip}/{plen}", Handle: m.ClaimIP},
		{Method: "DELETE", Path: "/ip/{id}", Handle: m.FreeIP},
		{Method: "DELETE", Path: "/ip/{id}/{ip}", Handle: m.FreeIP},
		{Method: "DELETE", Path: "/ip/{id}/{ip}/{plen}", Handle: m.FreeIP},
	}
}

func (m *Manager) postDetach(ctx context.Context, req routerclient.DetachRequest) (any, error) {
	return m.Detach(ctx, req.Container, req.Addrs)
}

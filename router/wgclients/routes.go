package wgclients

import (
	"context"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/api/routerclient"
)

// Routes returns the API routes that list, add and remove clients.
func (r *Registry) Routes() []api.Route {
	return []api.Route{
		{Method: "GET", Path: "/clients", ReadOnly: true, Handle: r.getClients},
		{Method: "POST", Path: "/clients", Handle: api.WithBody(r.postClient)},
		{Method: "DELETE", Path: "/clients/{name}", Handle: r.deleteClient},
	}
}

func (r *Registry) getClients(_ context.Context, q *api.Request) (any, error) {
	all := append([]report.Client{}, r.Report()...)
	if q.WantsJSON() {
		return all, nil
	}
	return report.RenderClients(all, time.Now()), nil
}

func (r *Registry) postClient(ctx context.Context, req routerclient.ClientRequest) (any, error) {
	added, err := r.Add(ctx, req)
	if err != nil {
		return nil, err
	}
	return added, nil
}

func (r *Registry) deleteClient(ctx context.Context, q *api.Request) (any, error) {
	warnings, err := r.Remove(ctx, q.Path("name"))
	if err != nil {
		return nil, err
	}
	return routerclient.Warnings{Warnings: warnings}, nil
}

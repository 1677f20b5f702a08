package router

import (
	"context"
	"slices"

	"weft/api"
	"weft/router/internal/directory"
	"weft/router/report"
)

// getServices lists the services of the mesh, or the replicas of the named ones.
func (h *handlers) getServices(_ context.Context, q *api.Request) (any, error) {
	rep := h.reporter.Report()
	if h.o.NoDNS {
		return nil, &api.Error{
			Msg:  "this router was launched without DNS",
			Tip:  "run `weft services` on another host, or `weft set --no-dns=false` here",
			Code: 409,
		}
	}
	all := report.AllServices(rep)
	services, render := report.MainServices(all), report.RenderServices
	if names := q.QueryAll("name"); len(names) > 0 {
		services, render = nil, report.RenderReplicas
		for _, name := range names {
			meant := h.reconciler.directory().Find(name)
			found := slices.DeleteFunc(slices.Clone(all), func(s report.Service) bool { return !means(meant, s) })
			if len(found) == 0 {
				return nil, &api.Error{Msg: "no service is named " + name, Tip: "`weft services` lists them", Code: 404}
			}
			services = append(services, found...)
		}
	}
	if q.WantsJSON() {
		return services, nil
	}
	return render(services), nil
}

// means reports whether a listed service is part of a match.
func means(m directory.Match, s report.Service) bool {
	return slices.ContainsFunc(m.Services, func(d directory.Service) bool {
		return d.Name == s.Name && d.Subnet == s.Subnet
	})
}

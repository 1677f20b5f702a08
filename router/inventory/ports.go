package inventory

import (
	"context"
	"slices"

	"weft/api"
	"weft/api/report"
)

// getPorts handles GET /ports.
func (s *Service) getPorts(ctx context.Context, q *api.Request) (any, error) {
	ports := s.listPorts(ctx, ScopeOf(q), s.sources.Listing())
	word := q.Query("filter")
	ports.Ports = slices.DeleteFunc(ports.Ports, func(p report.ForwardedPort) bool { return !p.Matches(word) })
	if q.WantsJSON() {
		return ports, nil
	}
	return report.RenderPorts(ports), nil
}

func (s *Service) ownPorts(context.Context, noArgs) []report.ForwardedPort { return s.sources.Ports() }

func (s *Service) listPorts(ctx context.Context, scope Scope, rep report.Report) report.Ports {
	answers, gaps := ask(ctx, s.ports, scope, noArgs{})
	all := []report.ForwardedPort{}
	for _, a := range answers {
		for _, port := range a.Rows {
			port.Host, port.HostID = a.Host, a.HostID.String()
			all = append(all, port)
		}
	}
	return report.Ports{Ports: append(all, report.KnownImports(rep, gaps)...), Gaps: gaps}
}

package router

import (
	"context"

	"weft/api"
	"weft/api/report"
)

// getPS lists the attached containers that are running, or the named ones. With all=true it lists the whole mesh;
// with strict=true an unknown name is an error.
func (h *handlers) getPS(_ context.Context, q *api.Request) (any, error) {
	if q.Query("all") == "true" {
		all := report.Containers(h.reporter.Listing())
		if q.WantsJSON() {
			return all, nil
		}
		return report.RenderContainers(all), nil
	}

	named, strict := q.QueryAll("container"), q.Query("strict") == "true"
	rows := h.containers.Report(named)
	for _, name := range named {
		if strict && len(h.containers.Report([]string{name})) == 0 {
			return nil, api.NotFound("`weft containers` lists the containers of all hosts",
				"%s is not attached here", name)
		}
	}

	if q.WantsJSON() {
		// Only the JSON form names each container's networks, and a partial report is enough to look those up.
		if v := h.view.Load(); v != nil {
			report.Report{Networks: v.networkReport(), Misplaced: h.reporter.misplacedAddrs()}.SetNetworks(rows)
		}
		return append([]report.Attachment{}, rows...), nil
	}

	// A container that was asked for by name is listed even if it is stopped.
	if len(named) > 0 {
		return report.RenderAttachments(rows), nil
	}
	return report.RenderPS(report.Report{Attachments: rows}), nil
}

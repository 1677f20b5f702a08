package router

import (
	"context"
	"slices"
	"time"

	"weft/api"
	"weft/mesh"
	"weft/peer"
	"weft/router/internal/diagnostics"
	"weft/router/report"
)

// This file serves the tables that cover the whole mesh: `weft hosts`, `weft networks` and `weft containers`.

func (h *handlers) getHosts(ctx context.Context, q *api.Request) (any, error) {
	hosts := report.Hosts(h.diagnostics.Measured(ctx, diagnostics.MetricPings))
	if q.WantsJSON() {
		return hosts, nil
	}
	return report.RenderHosts(hosts, time.Now()), nil
}

func (h *handlers) getNetworks(_ context.Context, q *api.Request) (any, error) {
	networks := report.Networks(h.reporter.Report())
	if q.WantsJSON() {
		return networks, nil
	}
	return report.RenderNetworks(networks) + h.withoutDNSNote(), nil
}

func (h *handlers) getContainers(_ context.Context, q *api.Request) (any, error) {
	workloads := report.Workloads(h.reporter.Report())
	if q.WantsJSON() {
		return workloads, nil
	}
	return report.RenderWorkloads(workloads) + h.withoutDNSNote(), nil
}

func (h *handlers) withoutDNSNote() string {
	if !h.o.NoDNS {
		return ""
	}
	return "The containers of other hosts are omitted, because this router runs with --no-dns.\n"
}

// describePeers adds to each member of a report what the tables and hints need to know about it.
func (r *reporter) describePeers(peers []report.Peer, st *mesh.State) {
	networks, argument := r.networks.Registry(), r.space.Arguments(st)
	for i := range peers {
		p := &peers[i]
		id, _ := peer.ParseID(p.ID) // it is the text of one
		h, _ := st.Host(id)
		p.Version = h.Record.Release()
		p.Ambiguous = p.Nickname != "" && argument(id) != p.Nickname
		for _, n := range networks[id] {
			p.Networks = append(p.Networks, report.Network{Name: n.Name, Subnet: n.Subnet})
		}
		if p.Self {
			p.Version = r.o.Version // the record may truncate it
			_, unassigned := r.containers.Networks().Subnets()
			for _, name := range slices.Sorted(slices.Values(unassigned)) {
				if name != "" { // Docker has not told it yet
					p.Networks = append(p.Networks, report.Network{Name: name})
				}
			}
		} else if !p.Established {
			p.LastContact = r.tunnels.LastContact(id).UTC().Truncate(time.Second)
		}
	}
}

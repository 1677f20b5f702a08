package router

import (
	"weft/host"
	"weft/router/internal/catalog"
	"weft/router/report"
)

func (r *Router) newCatalog() *catalog.Feature {
	return catalog.NewFeature(catalog.FeatureOptions{
		Enabled:      r.o.Catalog,
		Addr:         host.Gateway,
		Node:         r.o.Nickname,
		Log:          r.log,
		Listeners:    &r.listeners,
		Poke:         r.Poke,
		Entries:      &r.entries,
		Containers:   r.containers,
		Mesh:         r.meshState,
		Services:     r.catalogServices,
		Directory:    r.directory,
		NamesChanged: r.names.Changed,
		Reconciled:   r.passes.Next,
	})
}

// catalogServices returns the services of all hosts.
func (r *Router) catalogServices() []report.Service {
	st, v := r.mesh.State(), r.view.Load()
	rep := report.Report{DNS: r.names.Report(), Networks: v.networkReport()}
	for _, h := range st.Hosts {
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			rep.Router.Peers = append(rep.Router.Peers, r.peerReport(h, v, ""))
		}
	}
	return report.AllServices(rep)
}

package router

import (
	"weft/host"
	"weft/router/internal/catalog"
	"weft/router/report"
)

func (w *wiring) newCatalog() *catalog.Feature {
	return catalog.NewFeature(catalog.FeatureOptions{
		Enabled:      w.o.Catalog,
		Addr:         host.Gateway,
		Node:         w.o.Nickname,
		Log:          w.log,
		Listeners:    &w.listeners,
		Poke:         w.reconciler.Poke,
		Entries:      &w.entries,
		Containers:   w.containers,
		Mesh:         w.meshState,
		Services:     w.reporter.catalogServices,
		Directory:    w.reconciler.directory,
		NamesChanged: w.names.Changed,
		Reconciled:   w.passes.Next,
	})
}

// catalogServices returns the services of all hosts.
func (r *reporter) catalogServices() []report.Service {
	st, v := r.mesh.State(), r.view.Load()
	rep := report.Report{DNS: r.names.Report(), Networks: v.networkReport()}
	for _, h := range st.Hosts {
		if !v.Folded.Gone[h.ID] && (h.Self || !r.space.IsRemoved(h.ID)) {
			rep.Router.Peers = append(rep.Router.Peers, r.peerReport(h, v, ""))
		}
	}
	return report.AllServices(rep)
}

package router

import (
	"weft/host"
	"weft/router/internal/catalog"
)

func (w *wiring) newCatalog() *catalog.Feature {
	return catalog.NewFeature(catalog.FeatureOptions{
		Enabled:      w.o.Catalog,
		Addr:         host.Gateway,
		Node:         w.o.Nickname,
		Log:          w.log,
		Listeners:    &w.listeners,
		Poke:         w.reconciler.trigger,
		Entries:      &w.entries,
		Containers:   w.containers,
		Mesh:         w.meshState,
		Names:        w.reporter.catalogNames,
		Directory:    w.reconciler.directory,
		NamesChanged: w.names.Changed,
		Reconciled:   w.reconciled.Next,
	})
}

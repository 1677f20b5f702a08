package router

import (
	"weft/host"
	"weft/router/names/catalog"
)

func (w *wiring) newCatalog() *catalog.Feature {
	return catalog.NewFeature(catalog.FeatureOptions{
		Enabled:          w.opts.Catalog,
		Addr:             host.BridgeAddr,
		Node:             w.opts.Nickname,
		Log:              w.log,
		Listeners:        &w.listeners,
		RequestReconcile: w.reconciler.trigger,
		Entries:          &w.entryKinds,
		Containers:       w.containers,
		Mesh:             w.meshState,
		Names:            w.reporter.catalogReport,
		Directory:        w.reconciler.currentDirectory,
		NamesChanged:     w.names.Changed,
		Reconciled:       w.reconciled.Next,
	})
}

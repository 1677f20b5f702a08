package router

import (
	"weft/router/internal/directory"
	"weft/router/report"
)

// directory returns the current names, with the networks and members of the last pass. Names change without a pass.
func (r *Router) directory() (d directory.Directory) {
	if v := r.view.Load(); v != nil {
		d = v.Directory
	}
	d.Table, _ = r.names.Table()
	return d
}

// observeDirectory returns the networks and members of a view, without the names.
func (r *Router) observeDirectory(v *view) directory.Directory {
	var all []directory.Network
	for _, n := range r.networks.List() {
		all = append(all, directory.Network{Name: n.Name, Subnet: n.Subnet})
	}
	members := map[string]bool{r.id.ID().String(): true}
	for _, h := range v.members() {
		members[h.ID.String()] = true
	}
	return directory.Directory{
		Networks: directory.NewNetworks(v.State.Founding.Subnet, all),
		// A host that is reachable may have joined since this pass.
		Counts: func(w directory.Workload) bool { return members[w.Host] || w.State != directory.Unreachable },
	}
}

// networkReport lists the networks of a view.
func (v *view) networkReport() (out []report.Network) {
	for _, n := range v.Directory.Networks.All() {
		out = append(out, report.Network(n))
	}
	return out
}

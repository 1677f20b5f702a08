package router

import (
	"slices"

	"weft/mesh"
	"weft/router/internal/directory"
	"weft/router/report"
	"weft/router/space"
)

// membersOf returns view.members for a state that may be newer than the view.
func (v *view) membersOf(st *mesh.State) []mesh.Host {
	return slices.DeleteFunc(slices.Clone(st.Hosts), func(h mesh.Host) bool { return h.Self || v.isFormerMember(h) })
}

// isFormerMember reports whether a host was reset, evicted or removed.
func (v *view) isFormerMember(h mesh.Host) bool {
	return v.Folded.Gone[h.ID] || h.Liveness == mesh.Evicted || v.isTakenOver(h)
}

// isTakenOver reports whether a host was removed, as by `weft rmpeer`, and is still away. v may be nil.
func (v *view) isTakenOver(h mesh.Host) bool {
	return v != nil && h.Liveness != mesh.Alive && space.TakenBy(v.State, v.Ledger, h.ID) != ""
}

// directory returns the current names, with the networks and members of the last pass. Names change without a pass.
func (r *reconciler) directory() (d directory.Directory) {
	if v := r.view.Load(); v != nil {
		d = v.Directory
	}
	d.Table, _ = r.names.Table()
	return d
}

// observeDirectory returns the networks and members of a view, without the names.
func (r *reconciler) observeDirectory(v *view) directory.Directory {
	members := map[string]bool{r.id.ID().String(): true}
	for _, h := range v.members {
		members[h.ID.String()] = true
	}
	return directory.Directory{
		Networks: r.networks.Snapshot().ByName,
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

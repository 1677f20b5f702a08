package expose

import (
	"net/netip"

	"weft/router/internal/directory"
)

// findByLookup adapts Options.Lookup for callers that set no Options.Directory.
func (e *Exposer) findByLookup(name string, from ...netip.Prefix) (m directory.Match) {
	if e.o.Lookup == nil {
		return m
	}
	found, _ := e.o.Lookup(from, name) // an error means that there is no backend
	for _, p := range found {
		w := directory.Workload{Addr: p.Addr(), State: directory.Healthy}
		if !p.IsSingleIP() {
			w.Subnet = p.Masked()
		}
		m.Services = append(m.Services, directory.Service{Subnet: w.Subnet, Workloads: []directory.Workload{w}})
	}
	return m
}

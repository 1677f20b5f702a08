package diagnostics

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/api/report"
	"weft/dns/directory"
)

// replicaOf returns the container that stands for a name, or the zero value. It prefers ready ones, and among those one
// on the host self.
func replicaOf(m directory.Match, self string) directory.Workload {
	var ready, all []directory.Workload
	for _, s := range m.Services {
		ready, all = append(ready, s.Ready()...), append(all, s.Workloads...)
	}

	local := slices.DeleteFunc(slices.Clone(ready), func(w directory.Workload) bool { return w.Host != self })
	for _, w := range slices.Concat(local, ready, all) {
		if w.ID != "" {
			return w
		}
	}
	return directory.Workload{}
}

// hostOf returns the peer ID of the host that has a container with an ID or address. If several containers match, it
// prefers a running one.
func hostOf(rep report.Report, container string) (id string) {
	addr, _ := netip.ParseAddr(container)
	for _, c := range report.Containers(rep) {
		atAddr := addr.IsValid() && slices.Contains(c.Addresses, addr)
		matches := c.Container == container || atAddr
		if matches && (id == "" || c.State == "running") {
			id = c.Host
		}
	}
	return id
}

// ambiguityFindings warns that a name means unrelated services, of which only one is examined.
func ambiguityFindings(name string, m directory.Match) []doctor.Result {
	services := m.Ambiguous()
	if len(services) == 0 {
		return nil
	}
	text := fmt.Sprintf("%s is ambiguous, and only one container is examined; choose one of %s",
		name, strings.Join(services, ", "))
	return []doctor.Result{doctor.Good("names", text)}
}

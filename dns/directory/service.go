package directory

import (
	"cmp"
	"net/netip"
	"slices"
	"strings"

	"weft/dns"
)

// Service is a name on one network.
type Service struct {
	Name      string       // within the mesh domain
	Network   string       // see [Networks.Name]
	Subnet    netip.Prefix // invalid for addresses that belong to no network
	Workloads []Workload   // sorted by address
	// Canonical is set in a [Match]. It is the name under which the workloads are registered, which differs from Name
	// for a CNAME record, a wildcard and tasks.NAME.
	Canonical string
}

// Workload is a container, pod, WireGuard client or static record, at one of its addresses.
type Workload struct {
	Host   string // peer ID
	ID     string // short container ID; empty for a static record
	Addr   netip.Addr
	Subnet netip.Prefix // invalid for a static record, or if its host does not announce subnets
	State  State
	Rank   uint16 // the distance of its host: see [dns.HostState]
}

// State is the readiness of a workload. All hosts that can reach its router see the same.
type State string

// The states of a workload.
const (
	Healthy     State = "healthy"
	Unhealthy   State = "unhealthy"   // starting, stopping or failing its health check
	Unknown     State = "unknown"     // the router on its host is down, and cannot report changes
	Unreachable State = "unreachable" // its host has failed or stopped
)

// StateOf combines the health that a workload's host has announced with the state of that host.
func StateOf(unhealthy bool, host dns.HostState) State {
	switch {
	case host.Hidden:
		return Unreachable
	case unhealthy:
		return Unhealthy
	case host.RouterDown:
		return Unknown
	}
	return Healthy
}

// Ready returns the workloads that get new connections: the healthy ones or, if there are none, all that are reachable.
func (s Service) Ready() []Workload {
	anyHealthy := slices.ContainsFunc(s.Workloads, func(w Workload) bool { return w.State == Healthy })
	return slices.DeleteFunc(slices.Clone(s.Workloads), func(w Workload) bool {
		passedOver := anyHealthy && w.State != Healthy
		return w.State == Unreachable || passedOver
	})
}

// String returns NAME.NETWORK, or the name and subnet if the network has no name.
func (s Service) String() string {
	switch {
	case s.Network != "":
		return s.Name + "." + s.Network
	case s.Subnet.IsValid():
		return s.Name + " in " + s.Subnet.String()
	}
	return s.Name
}

// Entry is one name of a workload.
type Entry struct {
	Name string // within the mesh domain
	Workload
}

// Services groups entries into services, sorted by name and subnet. It omits the names that are no services: wildcards,
// ID.NAME, and all names of one-off containers.
func (n Networks) Services(entries []Entry) []Service {
	oneOff := map[containerKey]bool{}
	for _, e := range entries {
		if e.ID != "" && dns.IsOneOffName(e.Name) {
			oneOff[containerKey{e.Host, e.ID}] = true
		}
	}

	return n.groupIntoServices(slices.DeleteFunc(slices.Clone(entries), func(e Entry) bool {
		byID := e.ID != "" && strings.HasPrefix(e.Name, e.ID+".")
		return byID || oneOff[containerKey{e.Host, e.ID}] || strings.HasPrefix(e.Name, "*")
	}))
}

// groupIntoServices sorts entries in place, and returns their services.
func (n Networks) groupIntoServices(entries []Entry) (out []Service) {
	slices.SortFunc(entries, func(a, b Entry) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), a.Subnet.Compare(b.Subnet), a.Addr.Compare(b.Addr),
			strings.Compare(a.Host, b.Host), strings.Compare(a.ID, b.ID))
	})

	for i, e := range entries {
		if i == 0 || e.Name != entries[i-1].Name || e.Subnet != entries[i-1].Subnet {
			out = append(out, Service{Name: e.Name, Network: n.Name(e.Subnet), Subnet: e.Subnet})
		}
		s := &out[len(out)-1]
		s.Workloads = append(s.Workloads, e.Workload)
	}
	return out
}

// containerKey identifies a container in the mesh.
type containerKey struct{ host, id string }

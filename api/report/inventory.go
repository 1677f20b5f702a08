package report

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// Occupant is a host's own account of a container, or of something else that has mesh addresses there: see
// [IsInfrastructure]. It travels between hosts. Its Container is as in Workload.ID, and it has no MAC.
type Occupant struct {
	Attachment
	Unready   bool           `json:"Unready,omitempty"`   // if it runs, it is ReplicaUnhealthy
	State     string         `json:"State,omitempty"`     // as in Workload
	Misplaced []netip.Prefix `json:"Misplaced,omitempty"` // those of Addresses that are disconnected
}

// Health returns Workload.Health.
func (o Occupant) Health() string {
	switch {
	case !o.Running:
		return WorkloadStopped
	case o.Unready:
		return ReplicaUnhealthy
	}
	return ReplicaHealthy
}

// Inventory completes a report with what the hosts have answered about their containers. The containers of a host that
// has not answered in full come from the report, which knows those that run and have a DNS name.
type Inventory struct {
	Report    Report
	Occupants map[string][]Occupant // by the peer ID of the host that has answered
	Gaps      Gaps
}

// hasAllOf reports whether a host's answer is complete, and so replaces what the report has about its containers.
func (inv Inventory) hasAllOf(host string) bool {
	_, answered := inv.Occupants[host]
	return answered && !inv.Gaps.has(host)
}

// Workloads returns the rows of `weft containers`, sorted by name and host.
func (inv Inventory) Workloads() []Workload {
	r := inv.Report
	all := []Workload{}
	answered := map[containerKey]bool{}
	copies := copiesByContainer(r.Copies)
	for _, host := range r.Router.Members() {
		for _, o := range inv.Occupants[host.ID] {
			if IsInfrastructure(o.Container) {
				continue
			}

			key := containerKey{host.ID, o.Container}
			answered[key] = true
			names, firstName := r.shortNames(o.Container, o.Names)
			all = append(all, Workload{
				Name:          cmp.Or(o.Name, firstName, o.Container),
				ID:            o.Container,
				Host:          host.displayName(),
				HostID:        host.ID,
				Networks:      o.Networks,
				Addresses:     prefixes.Addrs(o.Addresses),
				IPv6Addresses: prefixes.Addrs(o.IPv6Addresses),
				Names:         names,
				Health:        o.Health(),
				State:         o.State,
				Access:        o.Access,
				Copy:          copies[key].Role,
			})
		}
	}

	// The report adds nothing if every host has answered in full.
	if slices.ContainsFunc(r.Router.Members(), func(host Peer) bool { return !inv.hasAllOf(host.ID) }) {
		for _, w := range Workloads(r) {
			if !inv.hasAllOf(w.HostID) && !answered[w.key()] {
				all = append(all, w)
			}
		}
	}

	slices.SortFunc(all, func(a, b Workload) int {
		return cmp.Or(cmp.Compare(a.Name, b.Name), cmp.Compare(a.Host, b.Host), cmp.Compare(a.ID, b.ID))
	})
	return all
}

// KnownWorkloads returns the rows of `weft containers --json`, on which scripts rely: only those that the report alone
// has, under the names that it gives them, but with the state and rules that their hosts have answered.
func (inv Inventory) KnownWorkloads() []Workload {
	answers := map[containerKey]Workload{}
	for _, w := range inv.Workloads() {
		answers[w.key()] = w
	}

	known := Workloads(inv.Report)
	for i, w := range known {
		if answer, found := answers[w.key()]; found {
			known[i].Health, known[i].State, known[i].Access = answer.Health, answer.State, answer.Access
			if w.Name == w.ID {
				known[i].Name = answer.Name
			}
		}
	}
	return known
}

// addressesInUse lists the addresses of all hosts, possibly more than once.
func (inv Inventory) addressesInUse() []usedAddr {
	all := slices.DeleteFunc(addressesInUse(inv.Report), func(a usedAddr) bool { return inv.hasAllOf(a.host) })
	for host, occupants := range inv.Occupants {
		for _, o := range occupants {
			for _, p := range o.Addresses {
				// The clients' DNS address is on no network.
				if !slices.Contains(o.Misplaced, p) && o.Container != ClientDNSKey {
					all = append(all, usedAddr{hostAddr{host, p.Addr()}, p.Masked()})
				}
			}
		}
	}
	return all
}

// Overview is what the web UI shows beyond a report.
type Overview struct {
	Inventory // its Gaps are those of all three queries
	Ports     []ForwardedPort
	Denied    Denied
}

// ContainerList is the JSON form of /containers?all=true.
type ContainerList struct {
	Containers []Workload `json:"Containers"`
	Gaps       Gaps       `json:"Gaps,omitempty"`
}

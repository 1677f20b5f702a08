package vip

import (
	"cmp"
	"hash/maphash"
	"net/netip"
	"slices"

	"weft/dns"
	"weft/dns/directory"
	"weft/host"
)

// service is a balanced name on one network. The address lists are sorted.
type service struct {
	key
	backends      []netip.Addr // the nearest of the ready replicas
	others        []netip.Addr // all remaining replicas
	standby       []netip.Addr // those of others that are ready
	onFailedHosts []netip.Addr // those of others whose host has failed or stopped
	hosts         []string     // of the reachable replicas
	affinity      bool
}

func (s service) equal(o service) bool {
	return s.key == o.key && s.affinity == o.affinity &&
		slices.Equal(s.backends, o.backends) && slices.Equal(s.others, o.others) &&
		slices.Equal(s.standby, o.standby) && slices.Equal(s.onFailedHosts, o.onFailedHosts) &&
		slices.Equal(s.hosts, o.hosts)
}

// acceptsNewFlows reports whether a replica may get new flows.
func (s service) acceptsNewFlows(a netip.Addr) bool {
	return slices.Contains(s.backends, a) || slices.Contains(s.standby, a)
}

// keepsConnections reports whether a replica's open connections can continue.
func (s service) keepsConnections(a netip.Addr) bool {
	draining := slices.Contains(s.others, a) && !slices.Contains(s.onFailedHosts, a)
	return slices.Contains(s.backends, a) || draining
}

// servicesOf returns the services of a fully qualified name that ask for a virtual IP, sorted by subnet.
//
// A replica is ready if it is healthy or, while none is, reachable. The backends are the ready replicas, nearest first,
// up to host.MaxBackends. With --balance near, d has the RTTs by which the distant ones are dropped first. Otherwise d
// is nil.
func servicesOf(t *dns.Table, name string, d distances) (out []service) {
	// A replica requests with a TXT record that each client stay on one backend. One request applies to its whole
	// service.
	type owner struct{ host, id string }
	wantsAffinity := map[owner]bool{}
	for _, r := range t.AllRecords(name) {
		if r.Text == dns.AffinityMark {
			wantsAffinity[owner{r.Host, r.ContainerID}] = true
		}
	}

	for _, found := range (directory.Directory{Table: t}).Balanced(name) {
		svc := service{key: key{name, found.Subnet}}
		ready := found.Ready()
		near := nearestFirst(d.filterNear(ready))
		svc.backends = sortedAddrs(near[:min(len(near), host.MaxBackends)])
		isBackend := func(a netip.Addr) bool { return slices.Contains(svc.backends, a) }
		// The ready replicas that did not become backends stand by.
		svc.standby = sortedAddrs(slices.DeleteFunc(nearestFirst(ready), isBackend))

		// After a takeover, two hosts have records with the same address, which is reachable if either host is.
		reachable := map[netip.Addr]bool{}
		for _, w := range found.Workloads {
			svc.affinity = svc.affinity || wantsAffinity[owner{w.Host, w.ID}]
			reachable[w.Addr] = reachable[w.Addr] || w.State != directory.Unreachable
			if w.State != directory.Unreachable {
				svc.hosts = append(svc.hosts, w.Host)
			}
			if !isBackend(w.Addr) {
				svc.others = append(svc.others, w.Addr)
			}
		}

		slices.Sort(svc.hosts)
		svc.hosts = slices.Compact(svc.hosts)
		// The workloads are sorted by address, so duplicates are adjacent.
		svc.others = slices.Compact(svc.others)
		svc.onFailedHosts = slices.DeleteFunc(slices.Clone(svc.others), func(a netip.Addr) bool { return reachable[a] })
		out = append(out, svc)
	}
	return out
}

func sortedAddrs(addrs []netip.Addr) []netip.Addr {
	return slices.SortedFunc(slices.Values(addrs), netip.Addr.Compare)
}

// tieBreak orders equally near replicas. It is fixed, so that backends change only for a reason, but differs between
// hosts, so that together they use all replicas.
var tieBreak = maphash.MakeSeed()

// nearestFirst sorts workloads in place, and returns their distinct addresses.
func nearestFirst(workloads []directory.Workload) (addrs []netip.Addr) {
	slices.SortFunc(workloads, func(a, b directory.Workload) int {
		return cmp.Or(cmp.Compare(a.Rank, b.Rank),
			cmp.Compare(maphash.Comparable(tieBreak, a.Addr), maphash.Comparable(tieBreak, b.Addr)))
	})

	seen := map[netip.Addr]bool{}
	for _, w := range workloads {
		if !seen[w.Addr] {
			seen[w.Addr], addrs = true, append(addrs, w.Addr)
		}
	}
	return addrs
}

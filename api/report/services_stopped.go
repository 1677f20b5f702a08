package report

import (
	"cmp"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/dns/directory"
	"weft/internal/bools"
)

// addStoppedEntries appends the replicas whose containers exist, but do not run, to the entries of the running ones.
func addStoppedEntries(r Report, entries []directory.Entry) []directory.Entry {
	running := map[containerKey]bool{}
	for _, e := range entries {
		running[containerKey{e.Host, e.ID}] = true
	}

	for _, record := range r.DNS.Stopped {
		// While a container starts or stops, it may have both kinds of record. It then counts as running.
		if running[containerKey{record.Peer, record.Container}] {
			continue
		}

		replica := directory.Workload{
			Host:   record.Peer,
			ID:     record.Container,
			Addr:   record.Address,
			Subnet: record.Subnet,
			State:  ReplicaStopped,
		}
		if record.Completed {
			replica.State = ReplicaCompleted
		}
		entries = append(entries, directory.Entry{Name: record.Name, Workload: replica})
	}

	return entries
}

// mainServicesWithStopped is [MainServices] for all, the report's services with their stopped replicas. It keeps every
// name that is listed without them, although a stopped container may share another name with a running one.
func mainServicesWithStopped(r Report, all []Service) []Service {
	type key struct {
		name   string
		subnet netip.Prefix
	}

	listed := map[key]bool{}
	for _, s := range slices.Concat(Services(r, ServiceFilter{MainOnly: true}), MainServices(all)) {
		listed[key{s.Name, s.Subnet}] = true
	}

	return slices.DeleteFunc(all, func(s Service) bool { return !listed[key{s.Name, s.Subnet}] })
}

// isDown reports whether no replica runs on a reachable host. An unhealthy one still counts, as it does in DNS.
func (s Service) isDown() bool {
	return !slices.ContainsFunc(s.Replicas, func(r Replica) bool {
		return r.State != ReplicaStopped && r.State != ReplicaCompleted && r.State != ReplicaUnreachable
	})
}

// isStopped reports whether the service is down, and has a stopped replica. A completed job has none.
func (s Service) isStopped() bool { return s.isDown() && s.hasReplica(ReplicaStopped) }

// ServicesToList returns the main services, and in addition those that [DescribeStopped] names, with their stopped
// replicas. So `weft services` lists every service of which the web UI warns.
func ServicesToList(r Report) []Service {
	stopped := Services(r, ServiceFilter{MainOnly: true, WithStopped: true})
	stopped = slices.DeleteFunc(stopped, func(s Service) bool { return !s.isStopped() })

	// A stopped service that has a virtual IP or an unreachable replica is in both lists, and the first one wins.
	all := append(stopped, Services(r, ServiceFilter{MainOnly: true})...)
	slices.SortStableFunc(all, compareServices)
	return slices.CompactFunc(all, func(a, b Service) bool { return compareServices(a, b) == 0 })
}

// stoppedOn lists the hosts that have a stopped replica.
func (s Service) stoppedOn() (hosts []string) {
	for _, r := range s.Replicas {
		if r.State == ReplicaStopped {
			hosts = append(hosts, cmp.Or(r.Nickname, r.Host))
		}
	}
	return slices.Compact(hosts)
}

// maxStoppedClauses limits the length of the result of DescribeStopped.
const maxStoppedClauses = 4

// DescribeStopped names the services that are down and have a stopped replica, as in "db is stopped on host1". A name
// that still works on another network is given as NAME.NETWORK.
//
// The result is abridged, and leftover jobs must not push a service out. So the hosts with the fewest names come first,
// and names with digits, which jobs tend to have, come last.
func DescribeStopped(services []Service) string {
	// A name may have a service on each of several networks.
	upSomewhere := map[string]bool{}
	for _, s := range services {
		upSomewhere[s.Name] = upSomewhere[s.Name] || !s.isDown()
	}

	// Group the names of the services that are down by their list of hosts.
	namesByHosts := map[string][]string{}
	for _, s := range slices.SortedStableFunc(slices.Values(services), numberedLast) {
		if !s.isStopped() {
			continue
		}
		if upSomewhere[s.Name] {
			s.Name += "." + cmp.Or(s.Network, s.Subnet.String())
		}
		hosts := abridgedList(s.stoppedOn())
		namesByHosts[hosts] = slices.Compact(append(namesByHosts[hosts], s.Name))
	}

	// Write one clause for each list of hosts.
	fewestFirst := func(a, b string) int {
		return cmp.Or(len(namesByHosts[a])-len(namesByHosts[b]), cmp.Compare(a, b))
	}
	var clauses []string
	for _, hosts := range slices.SortedFunc(maps.Keys(namesByHosts), fewestFirst) {
		verb := " is"
		if len(namesByHosts[hosts]) > 1 {
			verb = " are"
		}
		clauses = append(clauses, abridgedList(namesByHosts[hosts])+verb+" stopped on "+hosts)
	}
	if len(clauses) > maxStoppedClauses {
		clauses = append(clauses[:maxStoppedClauses], "more are stopped elsewhere")
	}

	return strings.Join(clauses, "; ")
}

// numberedLast orders the names without digits before those with digits.
func numberedLast(a, b Service) int {
	rank := func(s Service) int { return bools.Int(strings.ContainsAny(s.Name, "0123456789")) }
	return cmp.Compare(rank(a), rank(b))
}

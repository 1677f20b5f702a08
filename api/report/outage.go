package report

import (
	"cmp"
	"slices"
	"strings"

	"weft/internal/abridge"
)

// exposedHost is the Replica.Container of a name from `weft expose -h`.
const exposedHost = "weft:expose"

// LostServices names those of the report's [MainServices] whose replicas are all on failed or stopped hosts. A
// name that still works on another network is given as NAME.NETWORK. A refused host reports none, because all
// other hosts look dead to it.
func LostServices(r Report) (names []string) {
	if r.Router.Refused() {
		return nil
	}

	all := Services(r, ServiceFilter{MainOnly: true})
	isReachable := func(replica Replica) bool { return replica.State != ReplicaUnreachable }
	// A name may have a service on each of several networks.
	reachableSomewhere := map[string]bool{}
	for _, s := range all {
		reachableSomewhere[s.Name] = reachableSomewhere[s.Name] || slices.ContainsFunc(s.Replicas, isReachable)
	}

	for _, s := range all {
		switch {
		case len(s.Replicas) == 0, slices.ContainsFunc(s.Replicas, isReachable):
		// this would only repeat that the host is down
		case len(s.Replicas) == 1 && s.Replicas[0].Container == exposedHost:
		case reachableSomewhere[s.Name] && s.Subnet.IsValid():
			names = append(names, s.Name+"."+cmp.Or(s.Network, s.Subnet.String()))
		default:
			names = append(names, s.Name)
		}
	}
	return slices.Compact(names)
}

// Outage describes the absent hosts and the lost services, as in "host3 is unreachable; db has no replica".
// It is not a notice, because a host may be off on purpose. It is empty if no host is unreachable and no
// service is lost.
func Outage(r Report, lost []string) string {
	hostsByState := map[string][]string{}
	for _, h := range hostPaths(r) {
		hostsByState[h.State] = append(hostsByState[h.State], h.Name)
	}

	// A stopped host alone is no outage. A host that the others refuse cannot tell which of them are down.
	if r.Router.Refused() || len(lost)+len(hostsByState[HostUnreachable]) == 0 {
		return ""
	}

	var clauses []string
	addClause := func(names []string, singular, plural string) {
		if len(names) == 1 {
			clauses = append(clauses, names[0]+singular)
		} else if len(names) > 1 {
			clauses = append(clauses, abridgedList(names)+plural)
		}
	}

	addClause(hostsByState[HostUnreachable], " is unreachable", " are unreachable")
	addClause(hostsByState[HostStopped], " is stopped", " are stopped")
	addClause(lost, " has no replica", " have no replica")
	return strings.Join(clauses, "; ")
}

// DescribeUnhealthy names the services that run, but have no healthy replica, as in "web has no healthy replica". A
// name that still works on another network is given as NAME.NETWORK.
func DescribeUnhealthy(services []Service) string {
	servesSomewhere := map[string]bool{}
	var failing []Service
	for _, s := range services {
		if s.hasReplica(ReplicaHealthy) || s.hasReplica(ReplicaUnknown) {
			servesSomewhere[s.Name] = true
		} else if s.hasReplica(ReplicaUnhealthy) {
			failing = append(failing, s)
		}
	}

	var names []string
	for _, s := range failing {
		if servesSomewhere[s.Name] && s.Subnet.IsValid() {
			s.Name += "." + cmp.Or(s.Network, s.Subnet.String())
		}
		names = append(names, s.Name)
	}

	names = slices.Compact(names)
	switch len(names) {
	case 0:
		return ""
	case 1:
		return names[0] + " has no healthy replica"
	}
	return abridgedList(names) + " have no healthy replica"
}

func (s Service) hasReplica(state string) bool {
	return slices.ContainsFunc(s.Replicas, func(r Replica) bool { return r.State == state })
}

func abridgedList(names []string) string { return abridge.List(names, 8, " and ") }

package netpol

import (
	"maps"
	"net/netip"
	"slices"

	"weft/host"
)

// Dependencies tells which changes of pods can alter a result of [Compile]. It is immutable, and holds until a
// namespace or a policy changes, or a change of a pod affects it.
type Dependencies struct {
	node       string
	hasPolicy  bool
	podFilters []func(*Pod) bool // of the peers in the policies that isolate the node's pods
	// relevantAddrs are those that the result names, and those that several pods have: a pod can hide an older one.
	relevantAddrs map[netip.Addr]bool
}

// NewDependencies determines which remote pods matter to out, which is the result of compiling in. The caller can then
// skip the compilation when any other pod changes.
func NewDependencies(in Input, out *host.Policy) *Dependencies {
	deps := &Dependencies{node: in.Node, hasPolicy: len(in.Policies) > 0, relevantAddrs: map[netip.Addr]bool{}}
	applied := map[string]bool{}
	namespaces := map[string]*Namespace{}
	for _, f := range out.Filters {
		for _, key := range f.Policies {
			applied[key] = true
		}
	}
	for _, n := range in.Namespaces {
		namespaces[n.Name] = n
	}

	// Only the policies that isolate a local pod have produced rules. The pods that their peers select matter.
	for _, p := range in.Policies {
		if !applied[p.Key()] {
			continue
		}
		for _, r := range slices.Concat(p.Spec.Ingress, p.Spec.Egress) {
			for _, peer := range slices.Concat(r.From, r.To) {
				deps.addPeer(p.Namespace, peer, namespaces)
			}
		}
		for _, r := range p.Spec.Egress {
			deps.addNamedPorts(r)
		}
	}
	if len(deps.podFilters) == 0 {
		// No rule refers to pods, so no remote pod can change the result.
		return deps
	}

	// A pod that takes over an address in a group changes the result, even if no selector matches it.
	for _, g := range out.Groups {
		for _, a := range g.Addrs {
			deps.relevantAddrs[a] = true
		}
	}

	deps.addRivals(in.Pods)
	return deps
}

// addRivals adds the pods that no rule needs to select, but whose creation or deletion can change what a selected pod
// has. It must be called last, because it asks which pods matter so far. There are two kinds:
//
//   - If several pods have the same address in their status, only one gets it: see indexEndpoints.
//   - A mirror pod loses its UID if an ordinary pod or an older mirror has the same: see withoutBorrowedUIDs.
func (d *Dependencies) addRivals(pods []*Pod) {
	mirrorUIDs := map[string]bool{} // of the mirror pods that matter
	addrTaken := make(map[netip.Addr]bool, len(pods))
	for _, p := range pods {
		if p.Mirror && d.dependsOn(p) {
			mirrorUIDs[p.UID] = true
		}
		if addrTaken[p.Addr] {
			d.relevantAddrs[p.Addr] = true
		}
		addrTaken[p.Addr] = p.Addr.IsValid()
	}
	d.podFilters = append(d.podFilters, func(p *Pod) bool { return mirrorUIDs[p.UID] })
}

// addPeer adds the pods that a peer of a policy in ownNamespace selects.
func (d *Dependencies) addPeer(ownNamespace string, peer Peer, namespaces map[string]*Namespace) {
	podMatches, namespaceMatches := peer.PodSelector.matcher(), peer.NamespaceSelector.matcher()
	switch {
	case peer.NamespaceSelector != nil:
		d.podFilters = append(d.podFilters, func(p *Pod) bool {
			n := namespaces[p.Namespace]
			return n != nil && namespaceMatches(n.Labels) && podMatches(p.Labels)
		})
	case peer.PodSelector != nil:
		d.podFilters = append(d.podFilters, func(p *Pod) bool {
			return p.Namespace == ownNamespace && podMatches(p.Labels)
		})
	}
}

// addNamedPorts adds the pods that have a named port of an egress rule, if the rule can reach unselected pods.
func (d *Dependencies) addNamedPorts(r Rule) {
	if len(r.To) > 0 && !slices.ContainsFunc(r.To, func(peer Peer) bool { return peer.IPBlock != nil }) {
		return
	}
	for _, port := range r.Ports {
		if name, named := port.Port.(string); named {
			d.podFilters = append(d.podFilters, func(p *Pod) bool {
				return len(p.portsNamed(protocolNumbers[port.Protocol], name)) > 0
			})
		}
	}
}

// Affects reports whether a change of a pod can alter the result. before is nil for a new pod, and after for a deleted
// one. Any change of a local pod counts, because the router may have changed its addresses.
func (d *Dependencies) Affects(before, after *Pod) bool {
	local := func(p *Pod) bool { return p != nil && p.Node == d.node }
	if local(before) || local(after) {
		return d.hasPolicy
	}
	if before != nil && after != nil && before.sameToPolicies(after) {
		return false
	}
	return d.dependsOn(before) || d.dependsOn(after)
}

func (d *Dependencies) dependsOn(p *Pod) bool {
	matches := func(filter func(*Pod) bool) bool { return filter(p) }
	return p != nil && (d.relevantAddrs[p.Addr] || slices.ContainsFunc(d.podFilters, matches))
}

// sameToPolicies reports whether two versions of a pod differ only in what policies ignore, such as readiness.
func (p *Pod) sameToPolicies(o *Pod) bool {
	return p.UID == o.UID && p.Node == o.Node && p.Addr == o.Addr && p.Detached == o.Detached &&
		p.Mirror == o.Mirror && p.CreationTimestamp.Equal(o.CreationTimestamp) &&
		maps.Equal(p.Labels, o.Labels) && slices.Equal(p.Ports, o.Ports)
}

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

// NewDependencies determines which pods matter to out, which is the result of compiling in.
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

	// Pods also compete for UIDs and for addresses, and a change of the loser or the winner can reverse the outcome.
	mirrored := map[string]bool{} // UIDs that another pod may take from a selected mirror, or give up
	seen := make(map[netip.Addr]bool, len(in.Pods))
	for _, p := range in.Pods {
		if p.Mirror && deps.dependsOn(p) {
			mirrored[p.UID] = true
		}
		if seen[p.Addr] {
			deps.relevantAddrs[p.Addr] = true
		}
		seen[p.Addr] = p.Addr.IsValid()
	}
	deps.podFilters = append(deps.podFilters, func(p *Pod) bool { return mirrored[p.UID] })
	return deps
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

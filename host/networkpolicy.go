package host

import (
	"errors"
	"fmt"
	"net/netip"
	"regexp"
	"slices"
	"sync"

	"weft/internal/dualstack"
)

// Policy is Kubernetes NetworkPolicy, compiled for one node. It filters the new connections that the node forwards
// from and to its pods. Traffic between a pod and the node itself is exempt. A Policy must not be modified once it
// is in a Config.
type Policy struct {
	Pods []PolicyPod `json:"Pods"` // the isolated pods, sorted by address
	// Filters and Groups are keyed by names of at most 32 lower-case letters, digits and hyphens. An update rewrites
	// only what differs under each name.
	Filters map[string]PolicyFilter `json:"Filters"`
	Groups  map[string]PolicyGroup  `json:"Groups"`
}

// PolicyPod is an address of a local pod.
type PolicyPod struct {
	Addr netip.Addr `json:"Addr"`
	// Ingress and Egress name its filters. An empty name allows everything in that direction. A pod with an egress
	// filter sends no multicast or broadcast; see Container.UnicastOnly for the other direction.
	Ingress string `json:"Ingress,omitempty"`
	Egress  string `json:"Egress,omitempty"`
}

// PolicyFilter allows the connections that match one of its rules. Pods can share a filter.
type PolicyFilter struct {
	Egress   bool         `json:"Egress,omitempty"` // the peer is the destination, not the source
	Policies []string     `json:"Policies"`         // the NetworkPolicies that isolate the pods, for diagnostics
	Rules    []PolicyRule `json:"Rules"`
}

// PolicyRule matches a peer and a range of destination ports.
type PolicyRule struct {
	Peers     string `json:"Peers,omitempty"` // the name of a group; empty: all addresses
	Proto     uint8  `json:"Proto,omitempty"` // IP protocol number; 0: all protocols and ports
	FirstPort uint16 `json:"FirstPort,omitempty"`
	LastPort  uint16 `json:"LastPort,omitempty"`

	// Within names a second group that the peer must also be in, or is empty. Its ranges limit the pods of Peers to an
	// ipBlock, and so to that block's address family.
	Within string `json:"Within,omitempty"`

	By string `json:"By,omitempty"` // the NetworkPolicy that it comes from, for diagnostics
}

// PolicyGroup is a set of addresses. It has either Addrs, which are IPv4 and stand for their IPv6 twins too, or
// Ranges, each of which matches only its own family.
type PolicyGroup struct {
	Addrs  []netip.Addr    `json:"Addrs,omitempty"`  // sorted
	Ranges [][2]netip.Addr `json:"Ranges,omitempty"` // first and last address; sorted and disjoint
	// Pods holds the sorted UIDs of the pods that Addrs stands for, including those that had no address yet. The router
	// corrects Addrs by them; package host ignores them.
	Pods []string `json:"Pods,omitempty"`
}

// The limits keep a Policy within one nftables transaction.
const (
	maxPolicyRules = 30_000
	maxPolicyAddrs = 500_000
)

var policyName = sync.OnceValue(func() *regexp.Regexp { return regexp.MustCompile(`^[a-z0-9-]{1,32}$`) })

// Validate returns an error if p is inconsistent or too large. A Config must have only a valid Policy.
func (p *Policy) Validate() error {
	// Names become part of the names of nftables sets and chains. A range takes two set elements.
	ruleCount, addrCount := 0, 0
	for name, g := range p.Groups {
		addrCount += len(g.Addrs) + 2*len(g.Ranges)
		if !policyName().MatchString(name) || !g.isValid() {
			return fmt.Errorf("the group %q is malformed", name)
		}
	}

	isUnknown := func(group string) bool {
		_, known := p.Groups[group]
		return !known && group != ""
	}
	isMalformed := func(r PolicyRule) bool {
		return isUnknown(r.Peers) || isUnknown(r.Within) || r.FirstPort > r.LastPort
	}
	for name, f := range p.Filters {
		ruleCount += len(f.Rules)
		if !policyName().MatchString(name) || slices.ContainsFunc(f.Rules, isMalformed) {
			return fmt.Errorf("the filter %q is malformed", name)
		}
	}

	// A pod's filter must exist and be of the right direction, unless the pod has none.
	isValidFilter := func(name string, egress bool) bool {
		f, known := p.Filters[name]
		matches := known && f.Egress == egress
		return name == "" || matches
	}
	for i, pod := range p.Pods {
		unsorted := i > 0 && !p.Pods[i-1].Addr.Less(pod.Addr)
		if !pod.Addr.Is4() || unsorted {
			return errors.New("the pods' addresses are not sorted IPv4 addresses")
		}
		if !isValidFilter(pod.Ingress, false) || !isValidFilter(pod.Egress, true) {
			return fmt.Errorf("a filter of the pod %v is missing", pod.Addr)
		}
	}

	if ruleCount > maxPolicyRules || addrCount > maxPolicyAddrs {
		return fmt.Errorf("this node's pods need %d rules with %d addresses, but the limits are %d and %d: "+
			"merge policies, or narrow their selectors", ruleCount, addrCount, maxPolicyRules, maxPolicyAddrs)
	}
	return nil
}

// isValid reports whether the group has either addresses or ranges, in ascending order and without overlaps.
func (g PolicyGroup) isValid() bool {
	var previous netip.Addr
	for _, a := range g.Addrs {
		if !a.Is4() || !previous.Less(a) || len(g.Ranges) > 0 {
			return false
		}
		previous = a
	}

	for _, r := range g.Ranges {
		first, last := r[0], r[1]
		wellFormed := first.BitLen() == last.BitLen() && first.Zone()+last.Zone() == "" && !last.Less(first)
		if !wellFormed || !previous.Less(first) {
			return false
		}
		previous = last
	}
	return true
}

func (g PolicyGroup) contains(a netip.Addr, ipv6 dualstack.Range) bool {
	ipv4, _ := ipv6.IPv4(a)
	_, found := slices.BinarySearchFunc(g.Addrs, ipv4, netip.Addr.Compare)
	return found || slices.ContainsFunc(g.Ranges, func(r [2]netip.Addr) bool { return !a.Less(r[0]) && !r[1].Less(a) })
}

// Pod returns the filters of an address, which are empty unless it is that of an isolated pod. p may be nil.
func (p *Policy) Pod(a netip.Addr) PolicyPod {
	if p != nil {
		byAddr := func(pod PolicyPod, a netip.Addr) int { return pod.Addr.Compare(a) }
		if i, found := slices.BinarySearchFunc(p.Pods, a, byAddr); found {
			return p.Pods[i]
		}
	}
	return PolicyPod{Addr: a}
}

// PolicyDecision is how the filter of one end judges a new connection. It is zero if that end is not isolated.
type PolicyDecision struct {
	Filter PolicyFilter
	Denied bool
	By     string // PolicyRule.By of the rule that allows the connection
}

// Decide judges a new connection as the kernel would on this node. An address in the range ipv6, which may be zero,
// belongs to the pod that has its IPv4 twin. p may be nil.
func (p *Policy) Decide(
	from, to netip.Addr, ipv6 dualstack.Range, proto uint8, port uint16,
) (egress, ingress PolicyDecision) {
	// The first matching rule allows the connection. A pod may always reach itself.
	decide := func(filter string, peer netip.Addr) PolicyDecision {
		if filter == "" || from == to {
			return PolicyDecision{}
		}

		f := p.Filters[filter]
		hasPeer := func(group string) bool { return group == "" || p.Groups[group].contains(peer, ipv6) }
		for _, r := range f.Rules {
			inRange := r.Proto == proto && r.FirstPort <= port && port <= r.LastPort
			matchesPort := r.Proto == 0 || inRange
			if matchesPort && hasPeer(r.Peers) && hasPeer(r.Within) {
				return PolicyDecision{Filter: f, By: r.By}
			}
		}
		return PolicyDecision{Filter: f, Denied: true}
	}

	// Pods are listed by their IPv4 addresses.
	source, _ := ipv6.IPv4(from)
	target, _ := ipv6.IPv4(to)
	return decide(p.Pod(source).Egress, to), decide(p.Pod(target).Ingress, from)
}

// Denies returns the filter that denies a new IPv4 connection, as the kernel would decide on this node. p may be nil.
func (p *Policy) Denies(from, to netip.Addr, proto uint8, port uint16) (by PolicyFilter, denied bool) {
	switch egress, ingress := p.Decide(from, to, dualstack.Range{}, proto, port); {
	case egress.Denied:
		return egress.Filter, true
	case ingress.Denied:
		return ingress.Filter, true
	}
	return PolicyFilter{}, false
}

// Package netpol compiles Kubernetes NetworkPolicy (networking.k8s.io/v1) to the firewall rules of one node.
// [Compile] is a pure function. Only weft-kube links this package: the router applies the result without knowing
// about labels or selectors.
//
// The result covers only the node's own pods. Pods that the same policies select share a filter, and rules with the
// same peers share a set of addresses. So its size grows with the addresses that the node's policies select, and
// not with the number of pairs that they allow.
package netpol

import (
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"net/netip"
	"slices"
	"strings"

	"weft/host"
)

// Input is the state of a cluster, as one node sees it. The order of its lists does not matter.
type Input struct {
	Node       string
	Namespaces []*Namespace
	Pods       []*Pod
	Policies   []*Policy
	// Local maps the keys of this node's pods to their addresses. It comes from the router, because a pod's status
	// has its address only after the pod has started.
	Local map[string][]netip.Addr
}

// endpoint is a pod with one of its addresses. addr is invalid for a pod whose address only the router can know.
type endpoint struct {
	*Pod
	addr netip.Addr
}

// selection is what the peers of a rule select: pods, and address ranges. An empty name stands for all addresses.
type selection struct {
	name   string
	pods   []endpoint
	ranges []span
}

type compiler struct {
	namespaces           map[string]*Namespace
	endpointsByNamespace map[string][]endpoint // by namespace
	selections           map[string]*selection // by name
	ruleCache            map[*Rule][]host.PolicyRule
	problems             map[string]bool
	out                  *host.Policy
}

// Compile returns the rules for the pods of in.Node. problems describes the parts of policies that allow nothing
// because they are malformed.
//
// A local pod that the cluster does not list, such as one that was deleted by force, has unknown labels. Every
// policy of its namespace isolates it, and none allows it anything.
func Compile(in Input) (out *host.Policy, problems []string) {
	c := &compiler{
		namespaces:           map[string]*Namespace{},
		endpointsByNamespace: map[string][]endpoint{},
		selections:           map[string]*selection{},
		ruleCache:            map[*Rule][]host.PolicyRule{},
		problems:             map[string]bool{},
		out: &host.Policy{
			Filters: map[string]host.PolicyFilter{},
			Groups:  map[string]host.PolicyGroup{},
		},
	}
	for _, n := range in.Namespaces {
		c.namespaces[n.Name] = n
	}

	// Sort the policies of each namespace, so that the result does not depend on the order of the input.
	policies := map[string][]*Policy{}
	byName := func(a, b *Policy) int { return cmp.Compare(a.Name, b.Name) }
	for _, p := range slices.SortedFunc(slices.Values(in.Policies), byName) {
		policies[p.Namespace] = append(policies[p.Namespace], p)
	}

	in.Pods = withoutBorrowedUIDs(in.Pods)
	// Each local address gets at most one filter for each direction, from the policies that select its pod. A pod that
	// the cluster does not list is selected by all policies of its namespace.
	for _, local := range c.indexEndpoints(in) {
		selecting := slices.DeleteFunc(slices.Clone(policies[local.Namespace]), func(p *Policy) bool {
			return local.isListed() && !p.Spec.PodSelector.matcher()(local.Labels)
		})
		pod := host.PolicyPod{
			Addr:    local.addr,
			Ingress: c.compileFilter(local.Pod, selecting, false),
			Egress:  c.compileFilter(local.Pod, selecting, true),
		}
		if pod.Ingress != "" || pod.Egress != "" {
			c.out.Pods = append(c.out.Pods, pod)
		}
	}
	return c.out, slices.Sorted(maps.Keys(c.problems))
}

// isListed reports whether the cluster lists the pod.
func (p *Pod) isListed() bool { return p.Node != "" }

// NewerThan reports whether p was created after o. Their UIDs break a tie.
func (p *Pod) NewerThan(o *Pod) bool {
	return cmp.Or(p.CreationTimestamp.Compare(o.CreationTimestamp), cmp.Compare(p.UID, o.UID)) > 0
}

// withoutBorrowedUIDs returns pods with the UID cleared in each mirror pod that claims the UID of an ordinary pod or of
// an older mirror. A mirror pod, which represents a static pod, takes its UID from an annotation that any creator of a
// Pod can write. Its labels would otherwise apply to the other pod's addresses.
func withoutBorrowedUIDs(pods []*Pod) []*Pod {
	// Collect the UIDs that mirrors claim, and then find the rightful owner of each.
	owners := map[string]*Pod{}
	for _, p := range pods {
		if p.Mirror {
			owners[p.UID] = p
		}
	}
	if len(owners) == 0 {
		return pods
	}

	for _, p := range pods {
		if other := owners[p.UID]; other != nil && p.hasBetterClaim(other) {
			owners[p.UID] = p
		}
	}

	// The pods are shared with the caller, so change copies.
	pods = slices.Clone(pods)
	for i, p := range pods {
		if p.Mirror && owners[p.UID] != p {
			pods[i] = new(*p)
			pods[i].UID = ""
		}
	}
	return pods
}

// hasBetterClaim reports whether p has a better claim than o to the UID that both have.
func (p *Pod) hasBetterClaim(o *Pod) bool {
	if p.Mirror != o.Mirror {
		return o.Mirror
	}
	return cmp.Or(p.CreationTimestamp.Compare(o.CreationTimestamp), cmp.Compare(p.Key(), o.Key())) < 0
}

// indexEndpoints decides which pod has each address, and fills in the endpoints by namespace, among which rules select
// their peers. It returns the endpoints of this node's pods in the order of their addresses.
func (c *compiler) indexEndpoints(in Input) (local []endpoint) {
	owners := make(map[netip.Addr]*Pod, len(in.Pods))
	localPods := map[string]*Pod{}
	// Remote pods have the address in their status. The object of a dead node's pod keeps an address that has been
	// reclaimed, so of two remote pods the newer one has it.
	for _, p := range in.Pods {
		switch other := owners[p.Addr]; {
		case p.Node == in.Node:
			localPods[p.Key()] = p
		case !p.Addr.IsValid():
		case other == nil || p.NewerThan(other):
			owners[p.Addr] = p
		}
	}

	// The router knows the addresses of local pods, and overrules any status. A pod that the cluster does not list gets
	// a placeholder without labels.
	for key, addrs := range in.Local {
		p := localPods[key]
		if p == nil {
			p = new(Pod)
			p.Namespace, p.Name, _ = strings.Cut(key, "/")
		}
		for _, a := range addrs {
			owners[a] = p
			local = append(local, endpoint{p, a})
		}
	}

	for a, p := range owners {
		if p.isListed() {
			c.endpointsByNamespace[p.Namespace] = append(c.endpointsByNamespace[p.Namespace], endpoint{p, a})
		}
	}

	// A pod that has lost the address in its status to another, or has none there yet, is indexed by its UID alone,
	// which the router resolves to addresses.
	for _, p := range in.Pods {
		if p.isListed() && !p.Detached && p.UID != "" && owners[p.Addr] != p {
			c.endpointsByNamespace[p.Namespace] = append(c.endpointsByNamespace[p.Namespace], endpoint{Pod: p})
		}
	}

	slices.SortFunc(local, func(a, b endpoint) int { return a.addr.Compare(b.addr) })
	return local
}

// compileFilter adds a pod's filter for one direction to the result, and returns its name. selecting are the policies
// that select the pod. It returns "" if everything is allowed, because no policy isolates the pod or one allows all.
func (c *compiler) compileFilter(pod *Pod, selecting []*Policy, egress bool) string {
	filter := host.PolicyFilter{Egress: egress}
	for _, p := range selecting {
		if rules, applies := p.rulesFor(egress); applies {
			filter.Policies = append(filter.Policies, p.Key())
			if pod.isListed() && slices.ContainsFunc(rules, Rule.allowsAll) {
				return ""
			}
		}
	}
	if len(filter.Policies) == 0 {
		return ""
	}

	// The name covers everything that the rules depend on, so pods that agree in it share one filter.
	name := hashName(egress, filter.Policies, pod.isListed(), pod.Ports)
	if _, done := c.out.Filters[name]; done {
		return name
	}

	// An unlisted pod gets no rules, so its filter denies everything.
	for _, p := range selecting {
		if rules, applies := p.rulesFor(egress); applies && pod.isListed() {
			for i := range rules {
				for _, r := range c.compileRule(p, &rules[i], pod, egress) {
					r.By = p.Key()
					filter.Rules = append(filter.Rules, r)
				}
			}
		}
	}

	compare := func(a, b host.PolicyRule) int {
		return cmp.Or(cmp.Compare(a.Proto, b.Proto), cmp.Compare(a.FirstPort, b.FirstPort),
			cmp.Compare(a.LastPort, b.LastPort), cmp.Compare(a.Peers, b.Peers))
	}
	// Drop duplicate rules. The sort is stable, so that of equal rules, the first policy's remains.
	slices.SortStableFunc(filter.Rules, compare)
	filter.Rules = slices.CompactFunc(filter.Rules, func(a, b host.PolicyRule) bool { return compare(a, b) == 0 })
	c.out.Filters[name] = filter
	return name
}

func (r Rule) allowsAll() bool { return len(r.From)+len(r.To)+len(r.Ports) == 0 }

// protocolNumbers holds IP protocol numbers.
var protocolNumbers = map[string]uint8{"": 6, "TCP": 6, "UDP": 17, "SCTP": 132}

// compileRule compiles one rule of a policy, for a pod that the policy selects, to a firewall rule for each combination
// of a port and a group of peers.
func (c *compiler) compileRule(policy *Policy, rule *Rule, pod *Pod, egress bool) (out []host.PolicyRule) {
	if out, done := c.ruleCache[rule]; done {
		return out
	}

	peers := c.evaluatePeers(policy, slices.Concat(rule.From, rule.To))
	// The result is cached for other pods, unless it depends on the named ports of this one.
	sameForAll := true
	allow := func(proto uint8, first, last uint16) {
		for _, group := range c.addGroups(peers) {
			out = append(out, host.PolicyRule{Peers: group, Proto: proto, FirstPort: first, LastPort: last})
		}
	}

	if len(rule.Ports) == 0 {
		// Protocol 0 stands for all protocols and ports.
		allow(0, 0, 0)
	}
	for _, port := range rule.Ports {
		proto := protocolNumbers[port.Protocol]
		// In JSON, a port is a number, a name, or absent for all ports of the protocol.
		number, _ := port.Port.(float64)
		name, named := port.Port.(string)
		switch {
		case proto == 0:
			c.problems[fmt.Sprintf("%s: the protocol %q is not supported", policy.Key(), port.Protocol)] = true
		case port.Port == nil:
			allow(proto, 0, math.MaxUint16)
		case !named:
			allow(proto, uint16(number), max(uint16(number), port.EndPort))
		case egress:
			// A port's name refers to the destination. For egress, that is the peers, and for ingress this pod.
			out = append(out, c.compileNamedEgress(peers, proto, name)...)
		default:
			sameForAll = false
			for _, number := range pod.portsNamed(proto, name) {
				allow(proto, number, number)
			}
		}
	}

	if sameForAll {
		c.ruleCache[rule] = out
	}
	return out
}

// portsNamed returns the numbers of a named port. Each container can have its own.
func (p *Pod) portsNamed(proto uint8, name string) (numbers []uint16) {
	for _, port := range p.Ports {
		if port.Name == name && protocolNumbers[port.Protocol] == proto {
			numbers = append(numbers, port.ContainerPort)
		}
	}
	return numbers
}

// compileNamedEgress compiles an egress rule whose port is a name, such as "http". For an ipBlock, the destinations are
// the pods that have an address in it, and the rule allows the port only at that address.
func (c *compiler) compileNamedEgress(selected *selection, proto uint8, name string) (out []host.PolicyRule) {
	// Each destination pod may give the name another number, which is allowed only to the pods that do.
	allow := func(pods []endpoint, within string) {
		byNumber := map[uint16][]endpoint{}
		for _, e := range pods {
			for _, number := range e.portsNamed(proto, name) {
				byNumber[number] = append(byNumber[number], e)
			}
		}
		for number, pods := range byNumber {
			group := hashName(selected.name, within, proto, name, number)
			c.out.Groups[group] = groupOf(pods)
			out = append(out,
				host.PolicyRule{Peers: group, Within: within, Proto: proto, FirstPort: number, LastPort: number})
		}
	}

	// A selection without a name comes from a rule without peers, which selects all pods.
	if selected.name == "" {
		allow(c.allEndpoints(), "")
	}
	allow(selected.pods, "")

	// The pods' IPv6 addresses are not known here, so any pod may be in an IPv6 range. The firewall decides.
	if len(selected.ranges) > 0 {
		candidates := slices.DeleteFunc(c.allEndpoints(), func(e endpoint) bool {
			return !slices.ContainsFunc(selected.ranges, func(r span) bool {
				return r[spanFirst].Is6() || (!e.addr.Less(r[spanFirst]) && !r[spanLast].Less(e.addr))
			})
		})
		allow(candidates, c.addRanges(selected.ranges))
	}
	return out
}

// allEndpoints returns a new list of the endpoints in all namespaces.
func (c *compiler) allEndpoints() []endpoint {
	return slices.Concat(slices.Collect(maps.Values(c.endpointsByNamespace))...)
}

// evaluatePeers returns the pods and address ranges that the peers of a rule select. Without peers, the selection has
// no name and stands for all addresses.
func (c *compiler) evaluatePeers(policy *Policy, peers []Peer) *selection {
	if len(peers) == 0 {
		return new(selection)
	}

	// Equal peers share one selection across policies. But a pod selector without a namespace selector means the
	// policy's own namespace, which must then be part of the name.
	scope := ""
	if slices.ContainsFunc(peers, func(e Peer) bool { return e.PodSelector != nil && e.NamespaceSelector == nil }) {
		scope = policy.Namespace
	}
	selected := &selection{name: hashName(scope, peers)}
	if cached := c.selections[selected.name]; cached != nil {
		return cached
	}

	var spans []span
	for _, peer := range peers {
		if peer.IPBlock != nil {
			more, err := peer.IPBlock.allowedSpans()
			spans = append(spans, more...)
			if err != nil {
				c.problems[fmt.Sprintf("%s: ipBlock: %v", policy.Key(), err)] = true
			}
		}
		selected.pods = append(selected.pods, c.selectPods(policy.Namespace, peer)...)
	}

	selected.ranges = mergeSpans(spans)
	c.selections[selected.name] = selected
	return selected
}

// selectPods returns the pods that a peer of a policy in ownNamespace selects.
func (c *compiler) selectPods(ownNamespace string, peer Peer) (pods []endpoint) {
	podMatches, namespaceMatches := peer.PodSelector.matcher(), peer.NamespaceSelector.matcher()
	addFrom := func(namespace string) {
		for _, e := range c.endpointsByNamespace[namespace] {
			if podMatches(e.Labels) {
				pods = append(pods, e)
			}
		}
	}

	// A nil pod selector matches every pod of the selected namespaces. A peer with neither selector selects no pods.
	switch {
	case peer.NamespaceSelector != nil:
		for name, n := range c.namespaces {
			if namespaceMatches(n.Labels) {
				addFrom(name)
			}
		}
	case peer.PodSelector != nil:
		addFrom(ownNamespace)
	}
	return pods
}

// addGroups adds the groups of a selection to the result, and returns their names.
func (c *compiler) addGroups(selected *selection) (names []string) {
	if selected.name == "" {
		// The empty group name stands for all addresses.
		return []string{""}
	}

	if len(selected.pods) > 0 {
		if _, done := c.out.Groups[selected.name]; !done {
			c.out.Groups[selected.name] = groupOf(selected.pods)
		}
		names = append(names, selected.name)
	}
	if len(selected.ranges) > 0 {
		names = append(names, c.addRanges(selected.ranges))
	}
	return names
}

// addRanges adds a group of ranges to the result, and returns its name. It is named after its content and so never
// edited, because the kernel is slow to delete intervals.
func (c *compiler) addRanges(ranges []span) string {
	name := hashName(ranges)
	c.out.Groups[name] = host.PolicyGroup{Ranges: ranges}
	return name
}

// groupOf returns the group of the endpoints' addresses, and of their pods' UIDs, which the router resolves itself.
func groupOf(pods []endpoint) host.PolicyGroup {
	var addrs []netip.Addr
	var uids []string
	for _, e := range pods {
		if e.addr.IsValid() {
			addrs = append(addrs, e.addr)
		}
		if e.UID != "" {
			uids = append(uids, e.UID)
		}
	}

	slices.SortFunc(addrs, netip.Addr.Compare)
	slices.Sort(uids)
	return host.PolicyGroup{Addrs: slices.Compact(addrs), Pods: slices.Compact(uids)}
}

// hashName returns a name that identifies its arguments. Tenants choose those, so it is long enough to resist a search
// for collisions.
func hashName(parts ...any) string {
	text, _ := json.Marshal(parts) // they are plain data
	sum := sha256.Sum256(text)
	return hex.EncodeToString(sum[:16])
}

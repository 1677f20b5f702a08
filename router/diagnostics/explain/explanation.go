package explain

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"weft/api/doctor"
	"weft/dns/directory"
	"weft/internal/abridge"
	"weft/mesh"
)

// explanation combines the assessments of both ends about connections to one address on the mesh. It is pure. The texts
// of its outcomes complete a sentence about the connection.
type explanation struct {
	connection
	state            *mesh.State
	targetHost       mesh.Host  // of the target
	targetAssessment assessment // of that host
	targetNetwork    string     // empty if it has no name
	origins          []origin   // by source

	networks directory.Networks
	targetID string // see end.workloadID
}

// allowed and fails return the outcome of a connection. try is the hint.
func allowed(text string) doctor.Result    { return doctor.Result{OK: true, Text: text} }
func fails(text, try string) doctor.Result { return doctor.Result{Text: text, Try: try} }

// uncheckable is the outcome for a connection whose fate weft cannot know.
func uncheckable(reason string) doctor.Result {
	return fails("cannot be checked: "+reason, "try the connection, then run `weft denied`")
}

var ownNode = allowed("is allowed: weft does not filter traffic between a workload and its own node")

// results returns doctor's results for the connections to one target, with one result for the sources that share an
// outcome. It first completes x with what the sources' hosts know about their subnets.
func (ex *explanation) results() (out []doctor.Result) {
	ex.sources = slices.Clone(ex.sources)
	// x.origins has the host of each source, with that host's assessment: its account of how it treats the connection.
	for i, o := range ex.origins {
		// queryOrigins skips the target's host, whose assessment also covers its own sources.
		if o.host.ID == ex.targetHost.ID {
			ex.origins[i].assessment = ex.targetAssessment
		}
		ex.sources[i].subnet = cmp.Or(ex.origins[i].assessment.sourceAt(i).Subnet, ex.sources[i].subnet)
	}

	// x.families has one address family, or IPv4 and then IPv6. The first is reported in full. The second is reported
	// only where both ends are dual-stack and its outcome differs, and describeOutcomes omits the results that stay
	// zero.
	var firstFamily []doctor.Result
	for _, family := range ex.families {
		results := make([]doctor.Result, len(ex.sources))
		for i, o := range ex.origins {
			outcome := ex.outcomeOf(i, family)
			dualStack := ex.targetAssessment.IPv6 && o.assessment.sourceAt(i).IPv6
			if firstFamily == nil || (dualStack && outcome.OK != firstFamily[i].OK) {
				results[i] = outcome
			}
		}
		firstFamily, out = results, append(out, ex.describeOutcomes(results, family)...)
	}
	return out
}

// outcomeOf answers `weft doctor SOURCE TARGET:PORT` for the source with index i, in one address family. The result is
// zero for an address that the source does not use for this target.
func (ex explanation) outcomeOf(i, family int) doctor.Result {
	if failure, found := ex.checkEnds(i, family); found {
		return failure
	}

	// Each end's host has reported how it treats the connection.
	atTarget := ex.targetAssessment
	sourceHost := ex.origins[i].host
	atSource := ex.origins[i].assessment.sourceAt(i)
	source := ex.sources[i]
	target := end{addr: ex.Target, subnet: atTarget.Subnet}

	// Only a Kubernetes node forwards connections from outside the mesh to its pods.
	if source.outsideMesh {
		if !atTarget.Node || atTarget.isNode(ex.Target) {
			return fails(
				"is denied: the source is not on the mesh, so it needs a published port or a masquerading host",
				"see docs/expose.md")
		}
		r := ex.byRules(i, family)
		r.Text += " (through a NodePort, load balancer or hostPort of this node; through another node, " +
			"the source is that node)"
		return r
	}

	// A node and its workloads reach each other in any subnet. A WireGuard client of the node is no such workload.
	fromOwnNode := atTarget.isNode(source.addr)
	toOwnNode := atTarget.isNode(ex.Target) && sourceHost.ID == ex.targetHost.ID && !atSource.Client
	if fromOwnNode || toOwnNode {
		return ownNode
	}

	switch {
	case !target.sharesSubnetWith(source):
		return ex.acrossSubnets(i, target)
	case atTarget.sourceAt(i).Refused:
		return ex.refusedBy(ex.targetHost)
	case atSource.Refused:
		return ex.refusedBy(sourceHost)
	}
	return ex.byRules(i, family)
}

// checkEnds returns the outcome if one end has no address in the family, or too little is known about the source.
func (ex explanation) checkEnds(i, family int) (failure doctor.Result, found bool) {
	origin := ex.origins[i]
	isOnMesh := !ex.sources[i].outsideMesh
	needsSourceHost := family == ipv6 || origin.host.Record.Has(mesh.FeaturePolicy) // for its network policies

	switch {
	case !ex.targetAssessment.Subnet.IsValid():
		return fails("fails: no running container has that address", "weft containers"), true
	case origin.err != nil && needsSourceHost:
		return origin.noAnswerResult(ex.state), true
	case family != ipv6:
	case isOnMesh && origin.assessment.lacksDetails:
		return uncheckable("the source's host is down"), true
	case !ex.targetAssessment.IPv6:
		return fails("fails: the target has no IPv6 address", "see docs/ipv6.md"), true
	case isOnMesh && !origin.assessment.sourceAt(i).IPv6:
		return fails("fails: the source has no IPv6 address", "see docs/ipv6.md"), true
	}
	return failure, false
}

// acrossSubnets returns the outcome for a source address that shares no subnet with the target.
func (ex explanation) acrossSubnets(i int, target end) doctor.Result {
	// The source uses its address on the target's network instead, if it has one.
	if slices.ContainsFunc(ex.sources, target.sharesSubnetWith) {
		return doctor.Result{}
	}

	// List the networks of both ends. The target's name may also mean containers of other projects, which get their own
	// results.
	isOtherWorkload := func(t end) bool { return t.workloadID != ex.targetID }
	targets := append(slices.DeleteFunc(slices.Clone(ex.targets), isOtherWorkload), target)
	text := fmt.Sprintf("is denied: they are in different subnets: %s is on %s, and %s is on %s",
		ex.sourceArg, ex.networksOf(ex.sources), ex.targetArg, ex.networksOf(targets))
	return fails(text, appendBridgeHint(ex.joinHint(i), ex.origins[i].assessment.sourceAt(i).BridgeHint))
}

// networksOf lists the networks of some ends.
func (ex explanation) networksOf(ends []end) string {
	var names []string
	for _, e := range ends {
		// The subnet of a source may be unknown if its host has not answered.
		if e.subnet.IsValid() {
			names = append(names, cmp.Or(ex.networks.Name(e.subnet), e.subnet.String()))
		}
	}
	slices.Sort(names)
	return cmp.Or(abridge.List(slices.Compact(names), maxExplained, " and "), "an unknown network")
}

// refusedBy is the outcome for ends whose hosts do not agree on a network.
func (ex explanation) refusedBy(h mesh.Host) doctor.Result {
	name := hostName(ex.state, h.ID)
	return fails("is denied: "+name+" exchanges no packets with the other host in that subnet, "+
		"because another network may have addresses there", "run `weft status` on "+name)
}

// byRules returns the outcome for ends that share a subnet. It applies the target's access rules, and then the network
// policies of both ends.
func (ex explanation) byRules(i, family int) doctor.Result {
	assessment := ex.targetAssessment
	rule := ""
	result := allowed("is allowed: " + ex.targetArg + " has no access rules")
	switch {
	case !assessment.Guarded && assessment.Node:
		result.Text += ", and no NetworkPolicy restricts the connection"
	case !assessment.Guarded:
	case assessment.Closed != "":
		return fails("is denied: "+shorten(assessment.Closed), "run `weft status` on this host")
	case assessment.Allowed[i] == "":
		return ex.withMissingListener(ex.noRuleMatches(i))
	default:
		rule = "the rule " + shorten(assessment.Allowed[i])
	}

	egress := ex.origins[i].assessment.sourceAt(i).Egress[family]
	ingress := assessment.sourceAt(i).Ingress[family]
	result = byPolicies(result, rule, egress, ingress)
	if result.OK {
		return result
	}
	return ex.withMissingListener(result)
}

// byPolicies applies the network policies to a connection that the access rules allow. rule describes the access rule
// that allows it, and is empty if the target has none. If neither a rule nor a policy has a say, byPolicies returns
// unrestricted.
func byPolicies(unrestricted doctor.Result, rule string, egress, ingress policyEffect) doctor.Result {
	var allowedBy []string
	if rule != "" {
		allowedBy = append(allowedBy, rule)
	}
	for i, effect := range []policyEffect{egress, ingress} {
		direction := [...]string{"egress", "ingress"}[i]
		if effect.Denied {
			return fails(
				fmt.Sprintf("is denied by NetworkPolicy: no %s rule matches in %s",
					direction, shorten(effect.Policies)),
				fmt.Sprintf("add an %s rule to one of these policies, or to a new one", direction))
		}
		if effect.Policies != "" {
			policy := fmt.Sprintf("an %s rule of NetworkPolicy %s", direction, shorten(effect.Policies))
			allowedBy = append(allowedBy, policy)
		}
	}

	if len(allowedBy) == 0 {
		return unrestricted
	}
	return allowed("is allowed by " + strings.Join(allowedBy, " and "))
}

package integration

const (
	selectAll = "podSelector: {}"
	selectA   = "podSelector: {matchLabels: {pod: a}}"
	selectB   = "podSelector: {matchLabels: {pod: b}}"
	selectY   = `namespaceSelector: {matchLabels: {ns: "y"}}`
	selectZ   = "namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: z}}"
)

type policyCase struct {
	name        string
	expectation string // see expects
	policies    []string
}

func policy(name, expectation string, policies ...string) policyCase {
	return policyCase{name, expectation, policies}
}

// toXA is a policy with ingress rules for the pod a in x, and fromXA one with egress rules.
func toXA(rules string) string { return "x: " + selectA + ", ingress: [" + rules + "]" }
func fromXA(rules string) string {
	return "x: " + selectA + ", policyTypes: [Egress], egress: [" + rules + "]"
}

// The expectations follow the semantics of Kubernetes' NetworkPolicy API, not weft's compiler. The port web is TCP 80
// in the pods a, and TCP 81 in the pods b; dns is UDP 80. xa, yb, za and the Docker container share a node.
var policyCases = []policyCase{
	policy("no policy", ""),
	policy("default deny ingress", "- * x? *", "x: "+selectAll+", policyTypes: [Ingress]"),
	policy("default deny egress", "- x? * *", "x: "+selectAll+", policyTypes: [Egress]"),
	policy("default deny both", "- * x? *, - x? * *", "x: "+selectAll+", policyTypes: [Ingress, Egress]"),
	policy("allow all overrides deny all", "- * xb *", "x: "+selectAll, toXA("{}")),
	policy("allow all egress", "- xb * *", "x: "+selectAll+", policyTypes: [Egress]", fromXA("{}")),
	policy("a policy that selects no pod", "", "x: podSelector: {matchLabels: {pod: c}}"),
	policy("egress rules imply both types", "- * xa *, - xa * *, + xa xb *",
		"x: "+selectA+", egress: [{to: [{"+selectB+"}]}]"),
	policy("rules of an unlisted type are ignored", "- * xa *",
		"x: "+selectA+", policyTypes: [Ingress], egress: [{to: [{"+selectB+"}]}]"),

	policy("a pod selector stays in its namespace", "- * xa *, + xb xa *", toXA("{from: [{"+selectB+"}]}")),
	policy("an empty pod selector", "- * x? *, + x? x? *", "x: "+selectAll+", ingress: [{from: [{"+selectAll+"}]}]"),
	policy("a namespace selector", "- * xa *, + y? xa *", toXA("{from: [{"+selectY+"}]}")),
	policy("all namespaces are not all sources", "- docker xa *", toXA("{from: [{namespaceSelector: {}}]}")),
	policy("namespace and pod", "- * xa *, + yb xa *", toXA("{from: [{"+selectY+", "+selectB+"}]}")),
	policy("namespace or pod", "- * xa *, + y? xa *, + xb xa *", toXA("{from: [{"+selectY+"}, {"+selectB+"}]}")),
	policy("NotIn and Exists", "- * xa *, + [yz]a xa *", toXA(`{from: [{
  namespaceSelector: {matchExpressions: [{key: ns, operator: Exists}]},
  podSelector: {matchExpressions: [{key: pod, operator: NotIn, values: [b]}]}}]}`)),
	policy("In and DoesNotExist", "- * xa *, + [xz]? xa *", toXA(`{from: [{
  namespaceSelector: {matchExpressions: [{key: ns, operator: In, values: [x, z]}]},
  podSelector: {matchExpressions: [{key: other, operator: DoesNotExist}]}}]}`)),
	policy("policies add up", "- * xa *, + [yz]? xa *", toXA("{from: [{"+selectY+"}]}"), toXA("{from: [{"+selectZ+"}]}")),

	policy("a port is TCP by default", "- * xa *, + * xa tcp80", toXA("{ports: [{port: 80}]}")),
	policy("UDP", "- * xa *, + * xa udp80", toXA("{ports: [{port: 80, protocol: UDP}]}")),
	policy("SCTP", "- * xa *, + * xa sctp80", toXA("{ports: [{port: 80, protocol: SCTP}]}")),
	policy("all ports of a protocol", "- * xa *, + * xa tcp*", toXA("{ports: [{protocol: TCP}]}")),
	policy("port ranges", "- * xa *, + * xa tcp81, + * xa sctp80",
		toXA("{ports: [{port: 81, endPort: 90}, {port: 70, endPort: 80, protocol: SCTP}]}")),
	policy("a named port differs between pods", "- * x? *, + * xa tcp80, + * xb tcp81",
		"x: "+selectAll+", ingress: [{ports: [{port: web}]}]"),
	policy("a named port has a protocol", "- * xa *, + y? xa udp80",
		toXA("{ports: [{port: dns}]}, {from: [{"+selectY+"}], ports: [{port: dns, protocol: UDP}]}")),
	policy("each rule has its own ports", "- * xa *, + y? xa tcp80, + z? xa tcp81",
		toXA("{from: [{"+selectY+"}], ports: [{port: 80}]}, {from: [{"+selectZ+"}], ports: [{port: 81}]}")),

	policy("a block admits a Docker container", "- * xb *, + docker xb *",
		"x: "+selectB+", ingress: [{from: [{ipBlock: {cidr: $docker/32}}]}]"),
	policy("a block with exceptions", "- docker xa *, - zb xa *",
		toXA("{from: [{ipBlock: {cidr: 10.32.0.0/12, except: [$docker/32, $zb/32]}}]}")),
	policy("another rule can allow an exception", "- xa ya *", fromXA(
		"{to: [{ipBlock: {cidr: 0.0.0.0/0, except: [$ya/32, $docker/32]}}]}, {to: [{ipBlock: {cidr: $docker/32}}]}")),
	policy("an IPv6 block allows no IPv4", "- xa * *", fromXA(`{to: [{ipBlock: {cidr: "::/0"}}]}`)),

	policy("egress to a namespace", "- xa * *, + xa y? *", fromXA("{to: [{"+selectY+"}]}")),
	policy("egress to a pod's port", "- xa * *, + xa zb udp80",
		fromXA("{to: [{"+selectZ+", "+selectB+"}], ports: [{port: 80, protocol: UDP}]}")),
	policy("egress to a named port", "- xa * *, + xa ?a tcp80, + xa ?b tcp81", fromXA("{ports: [{port: web}]}")),
	policy("egress to a port range", "- xa * *, + xa * tcp*, + xa * sctp80",
		fromXA("{ports: [{port: 80, endPort: 81}, {port: 80, protocol: SCTP}]}")),
	policy("both ends must allow a connection", "- xa * *, - * y? *, + xa y? tcp81, + xb y? tcp81, + xb y? udp80",
		fromXA("{to: [{"+selectY+"}], ports: [{protocol: TCP}]}"),
		"y: "+selectAll+`, ingress: [{from: [{namespaceSelector: {matchLabels: {ns: x}}}],
  ports: [{port: 81}, {port: 80, protocol: UDP}]}]`),
}

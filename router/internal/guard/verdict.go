package guard

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/host"
	"weft/internal/workload"
	"weft/mesh"
	"weft/peer"
	"weft/router/doctor"
)

// MethodExplain is the RPC that asks a host how it treats a connection to or from one of its workloads. Its request
// and reply are a query and a verdict, as JSON.
const MethodExplain = "access.explain"

// query describes connections. Addresses on the mesh are IPv4, and stand for their IPv6 twins too.
type query struct {
	Sources []netip.Addr
	Target  netip.Addr
	Proto   uint8
	Port    uint16
	Outside bool `json:",omitempty"` // the target is not on the mesh, and no route to it is advertised
	Backend bool `json:",omitempty"` // it is an endpoint of a Kubernetes Service, and so is not translated again
	// Name asks only for the Lookups of the sources for that name.
	Name string `json:",omitempty"`
}

// verdict is one host's reply to a query: how it treats the connections, as far as it has either end.
type verdict struct {
	Subnet  netip.Prefix // of the target; invalid if no running container has the address
	Guarded bool         // the target has access rules
	Rules   string       // as written, shortened
	Closed  string       // why everything is denied, whatever the rules say
	Allowed []string     // the rule that allows each source, or ""
	// Denied has the sources, by index, that the network policies of this host's pods deny over IPv4.
	Denied map[int]legacyDenial `json:",omitempty"`
	// Routes has a result for each source if the target is outside the mesh, and a host advertises a route to it.
	Routes []doctor.Result `json:",omitempty"`
	Via    peer.ID         `json:",omitzero"` // the gateway of that route, if it is another host
	// HostLocal means that such a target is on this host or one of its local bridges, where routes never lead.
	HostLocal bool `json:",omitempty"`

	// Release 0.4.0 and earlier omit the remaining fields.
	Sources []sourceDetails  `json:",omitempty"`
	IPv6    bool             `json:",omitempty"` // the target is dual-stack
	Node    bool             `json:",omitempty"` // the host is in node mode
	Own     []netip.Prefix   `json:",omitempty"` // the mesh addresses of the host's own processes
	Service workload.Service `json:",omitzero"`  // to which this node translates a target outside the mesh

	// Release 0.13.0 and earlier omit these too.
	NoListener doctor.Result   `json:",omitzero"`  // see Guard.missingListener
	Lookups    []doctor.Result `json:",omitempty"` // see Guard.judgeLookups

	lacksDetails bool // the reply had no Sources, as from release 0.4.0 or earlier
}

// The address families, as indexes.
const ipv4, ipv6 = 0, 1

// sourceDetails is the part of a verdict about one source.
type sourceDetails struct {
	Subnet netip.Prefix // invalid unless the source runs on this host
	IPv6   bool         `json:",omitempty"` // it is dual-stack
	Client bool         `json:",omitempty"` // it is a WireGuard client
	// Refused means that this host refuses the other host's end: see Options.Refused. Release 0.6.0 omits it.
	Refused bool `json:",omitempty"`
	// Egress and Ingress are the effects of this host's network policies, by family.
	Egress, Ingress [2]policyEffect
	// Exit is what becomes of its connection to a target outside the mesh, unless that is up to Egress or Service.
	Exit doctor.Result `json:",omitzero"`
	// BridgeHint is Options.BridgeHint, if no local source shares a subnet with the target. Release 0.9.0 omits it.
	BridgeHint string `json:",omitempty"`
	// Docker is its name, if it is a Docker container. Release 0.10.0 omits it.
	Docker string `json:",omitempty"`
	// CanProbe means that doctor on this host can send a probe from it. Release 0.12.0 omits it.
	CanProbe bool `json:",omitempty"`
}

// policyEffect is how the network policies of a pod judge a connection. It is zero if none isolates the pod.
type policyEffect struct {
	Denied   bool   `json:",omitempty"`
	Policies string `json:",omitempty"` // the one that allows it, or all that isolate the pod
}

// legacyDenial is a denying policyEffect in the form that earlier releases use.
type legacyDenial struct {
	Egress   bool   `json:",omitempty"` // the pod is the source
	Policies string `json:",omitempty"`
}

const (
	maxExplained = 32 // sources, and targets
	maxText      = 300
)

// ExplainTimeout limits a call of MethodExplain on a LAN.
const ExplainTimeout = 5 * time.Second

// HandleExplain answers MethodExplain.
func (g *Guard) HandleExplain(ctx context.Context, _ peer.ID, body []byte) ([]byte, error) {
	var q query
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("parse request: %w", err)
	}
	if len(q.Sources) > maxExplained {
		return nil, fmt.Errorf("more than %d sources", maxExplained)
	}
	return json.Marshal(g.judgeQuery(ctx, g.plan.Load(), q))
}

// judgeRules returns the part of a verdict that the plan decides: what it knows about local sources, and for a local
// target, which rule allows each source.
func (p *plan) judgeRules(q query) verdict {
	v := verdict{Allowed: make([]string, len(q.Sources)), Sources: make([]sourceDetails, len(q.Sources))}
	for i, source := range q.Sources {
		if s := p.targets[source]; s != nil {
			v.Sources[i] = sourceDetails{
				Subnet:   s.subnet,
				IPv6:     s.dualStack,
				Client:   s.isClient,
				CanProbe: s.netNS != "",
			}
		}
	}

	t := p.targets[q.Target]
	if t == nil {
		return v
	}
	v.Subnet, v.IPv6, v.Guarded, v.Rules = t.subnet, t.dualStack, t.Restricted(), shorten(t.Rules)
	v.Closed, _ = t.closedBecause()
	if v.Closed != "" {
		return v
	}

	for i, source := range q.Sources {
		rule, _ := t.rules.Match(t.resolveName, source, q.Proto, q.Port)
		v.Allowed[i] = rule.Text
	}
	return v
}

// judgeQuery returns this host's whole verdict: that of the access rules, the routes and the network policies.
func (g *Guard) judgeQuery(ctx context.Context, p *plan, q query) verdict {
	v := p.judgeRules(q)
	// A query with a name asks only how the sources resolve it.
	if q.Name != "" {
		v.Lookups = g.judgeLookups(ctx, p, q)
		return v
	}

	v.NoListener = g.missingListener(p, q)
	_, refusesTarget := g.refusesAddr(q.Target)
	for i, source := range q.Sources {
		_, refusesSource := g.refusesAddr(source)
		v.Sources[i].Refused = refusesSource || refusesTarget
		v.Sources[i].Docker = g.dockerName(p, source)
	}

	g.judgeRoutes(q, &v)
	g.judgeBridges(ctx, p, q, &v)
	if g.opts.Host == nil {
		return v
	}

	cfg := g.opts.Host()
	node := cfg.Node.Addr
	v.Node, v.Own = cfg.Node.Enabled, cfg.Exposure.Addrs
	// A node's own address is not in the plan, so its details come from the host's configuration.
	if node.IsValid() {
		v.Own = []netip.Prefix{node}
		if q.Target == node.Addr() {
			v.Subnet, v.IPv6 = node.Masked(), cfg.IPv6.IsValid()
		}
	}

	// Network policies do not apply to connections from or to the node itself.
	for i, source := range q.Sources {
		if source == node.Addr() {
			v.Sources[i].Subnet, v.Sources[i].IPv6 = node.Masked(), cfg.IPv6.IsValid()
		} else if q.Target != node.Addr() {
			v.judgePolicies(cfg, q, i)
		}
	}

	if q.Outside {
		g.judgeExits(ctx, p, cfg, q, &v)
	}
	return v
}

// judgePolicies adds the effects of the network policies for one source.
func (v *verdict) judgePolicies(cfg host.Config, q query, i int) {
	twin := func(a netip.Addr) netip.Addr { return cmp.Or(cfg.IPv6.Addr(a), a) }
	s, source := &v.Sources[i], q.Sources[i]
	for family, ends := range [][2]netip.Addr{ipv4: {source, q.Target}, ipv6: {twin(source), twin(q.Target)}} {
		egress, ingress := cfg.Policy.Decide(ends[0], ends[1], cfg.IPv6, q.Proto, q.Port)
		s.Egress[family], s.Ingress[family] = policyEffectOf(egress), policyEffectOf(ingress)
	}

	// Older releases read only Denied.
	if by, denied := cfg.Policy.Denies(source, q.Target, q.Proto, q.Port); denied {
		if v.Denied == nil {
			v.Denied = map[int]legacyDenial{}
		}
		v.Denied[i] = legacyDenial{by.Egress, shorten(strings.Join(by.Policies, ", "))}
	}
}

func policyEffectOf(d host.PolicyDecision) policyEffect {
	return policyEffect{d.Denied, shorten(cmp.Or(d.By, strings.Join(d.Filter.Policies, ", ")))}
}

// verdictOf returns the verdict of a host, which may be this one. Its Allowed and Sources are complete.
func (g *Guard) verdictOf(ctx context.Context, p *plan, h mesh.Host, q query) (verdict, error) {
	if h.Self {
		return g.judgeQuery(ctx, p, q), nil
	}
	return g.requestVerdict(ctx, h.ID, q)
}

// requestVerdict calls MethodExplain on another host, and converts the reply of an old release.
func (g *Guard) requestVerdict(ctx context.Context, to peer.ID, q query) (v verdict, err error) {
	body, err := json.Marshal(q)
	if err == nil {
		body, err = g.opts.Call(ctx, to, MethodExplain, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &v)
	}
	if err != nil {
		return v, err
	}

	// An old release reports only the denials of network policies, over IPv4.
	v.lacksDetails = len(v.Sources) == 0
	if v.lacksDetails {
		v.Sources = make([]sourceDetails, len(q.Sources))
		for i := range v.Sources {
			if d, denied := v.Denied[i]; denied && d.Egress {
				v.Sources[i].Egress[ipv4] = policyEffect{true, d.Policies}
			} else if denied {
				v.Sources[i].Ingress[ipv4] = policyEffect{true, d.Policies}
			}
		}
	}

	// Callers index both lists by source.
	if len(v.Allowed) != len(q.Sources) || len(v.Sources) != len(q.Sources) {
		err = errors.New("malformed reply")
	}
	return v, err
}

// isNode reports whether an address is that of the node that gave the verdict.
func (v verdict) isNode(a netip.Addr) bool {
	return v.Node && slices.ContainsFunc(v.Own, func(own netip.Prefix) bool { return own.Addr() == a })
}

// shorten limits a text to maxText bytes. Texts from other hosts pass through it before they are shown.
func shorten(s string) string {
	if len(s) > maxText {
		return strings.ToValidUTF8(s[:maxText], "") + "…"
	}
	return s
}

package explain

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

	"weft/api/doctor"
	"weft/api/workload"
	"weft/host"
	"weft/mesh"
	"weft/peer"
	"weft/router/access"
	"weft/router/attach"
)

// MethodQuery is the RPC that asks a host how it treats a connection to or from one of its workloads. Its request
// and reply are a query and an assessment, as JSON.
const MethodQuery = "access.explain"

// query describes connections. Addresses on the mesh are IPv4, and stand for their IPv6 twins too.
type query struct {
	Sources []netip.Addr `json:"Sources"`
	Target  netip.Addr   `json:"Target"`
	Proto   uint8        `json:"Proto"`
	Port    uint16       `json:"Port"`
	Outside bool         `json:"Outside,omitempty"` // the target is not on the mesh, and no route to it is advertised
	// Backend marks an endpoint of a Kubernetes Service, which is not translated again.
	Backend bool `json:"Backend,omitempty"`
	// Name asks only for the Lookups of the sources for that name.
	Name string `json:"Name,omitempty"`
}

// assessment is one host's reply to a query: how it treats the connections, as far as it has either end.
type assessment struct {
	Subnet  netip.Prefix `json:"Subnet"`  // of the target; invalid if no running container has the address
	Guarded bool         `json:"Guarded"` // the target has access rules
	Rules   string       `json:"Rules"`   // as written, shortened
	Closed  string       `json:"Closed"`  // why everything is denied, whatever the rules say
	Allowed []string     `json:"Allowed"` // the rule that allows each source, or ""
	// From is the origin of the rules, and Project is the target's Compose project. Release 0.17.0 sends neither.
	From    attach.AccessOrigin `json:"From,omitempty"`
	Project string              `json:"Project,omitempty"`
	// Routes has a result for each source if the target is outside the mesh, and a host advertises a route to it.
	Routes []doctor.Result `json:"Routes,omitempty"`
	Via    peer.ID         `json:"Via,omitzero"` // the gateway of that route, if it is another host
	// HostLocal means that such a target is on this host or one of its local bridges, where routes never lead.
	HostLocal bool `json:"HostLocal,omitempty"`

	Sources []sourceDetails  `json:"Sources,omitempty"`
	IPv6    bool             `json:"IPv6,omitempty"`   // the target is dual-stack
	Node    bool             `json:"Node,omitempty"`   // the host is in node mode
	Own     []netip.Prefix   `json:"Own,omitempty"`    // the mesh addresses of the host's own processes
	Service workload.Service `json:"Service,omitzero"` // to which this node translates a target outside the mesh

	NoListener doctor.Result   `json:"NoListener,omitzero"` // see Explainer.missingListener
	Unready    doctor.Result   `json:"Unready,omitzero"`    // see Explainer.judgeReadiness
	Lookups    []doctor.Result `json:"Lookups,omitempty"`   // see Explainer.judgeLookups
	Withheld   []netip.Addr    `json:"Withheld,omitempty"`  // likewise

	lacksDetails bool // the host was not queried, or has not answered
}

// The address families, as indexes.
const ipv4, ipv6 = 0, 1

// sourceDetails is the part of an assessment about one source.
type sourceDetails struct {
	Subnet netip.Prefix `json:"Subnet"`           // invalid unless the source runs on this host
	IPv6   bool         `json:"IPv6,omitempty"`   // it is dual-stack
	Client bool         `json:"Client,omitempty"` // it is a WireGuard client
	// Refused means that this host refuses the other host's end: see Options.Refused.
	Refused bool `json:"Refused,omitempty"`
	// Egress and Ingress are the effects of this host's network policies, by family.
	Egress  [2]policyEffect `json:"Egress"`
	Ingress [2]policyEffect `json:"Ingress"`
	// Exit is what becomes of its connection to a target outside the mesh, unless that is up to Egress or Service.
	Exit doctor.Result `json:"Exit,omitzero"`
	// BridgeHint is Docker.BridgeHint, if no local source shares a subnet with the target.
	BridgeHint string `json:"BridgeHint,omitempty"`
	// ProjectRule is the rule that would allow it, if it belonged to the target's Compose project.
	ProjectRule string `json:"ProjectRule,omitempty"`
	// Docker is its name, if it is a Docker container.
	Docker string `json:"Docker,omitempty"`
	// CanProbe means that doctor on this host can send a probe from it.
	CanProbe bool `json:"CanProbe,omitempty"`
}

// policyEffect is how the network policies of a pod judge a connection. It is zero if none isolates the pod.
type policyEffect struct {
	Denied   bool   `json:"Denied,omitempty"`
	Policies string `json:"Policies,omitempty"` // the one that allows it, or all that isolate the pod
}

const (
	maxExplained = 32 // sources, and targets
	maxText      = 300
)

// QueryTimeout limits a call of MethodQuery on a LAN.
const QueryTimeout = 5 * time.Second

// HandleQuery answers MethodQuery.
func (ex *Explainer) HandleQuery(ctx context.Context, _ peer.ID, body []byte) ([]byte, error) {
	var q query
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("parse request: %w", err)
	}
	if len(q.Sources) > maxExplained {
		return nil, fmt.Errorf("more than %d sources", maxExplained)
	}
	return json.Marshal(ex.judgeQuery(ctx, ex.opts.Guard.Plan(), q))
}

// judgeRules returns the part of an assessment that the plan decides: what it knows about local sources, and for a
// local target, which rule allows each source.
func judgeRules(p access.Plan, q query) assessment {
	v := assessment{Allowed: make([]string, len(q.Sources)), Sources: make([]sourceDetails, len(q.Sources))}
	for i, source := range q.Sources {
		if s := p.Target(source); s != nil {
			v.Sources[i] = sourceDetails{
				Subnet:   s.Subnet,
				IPv6:     s.DualStack,
				Client:   s.IsClient,
				CanProbe: s.NetNS != "",
			}
		}
	}

	t := p.Target(q.Target)
	if t == nil {
		return v
	}
	v.Subnet, v.IPv6, v.Guarded, v.Rules = t.Subnet, t.DualStack, t.Restricted(), shorten(t.Rules)
	v.From, v.Project = t.From, t.Compose.Project
	v.Closed, _ = t.ClosedBecause()
	if v.Closed != "" {
		return v
	}

	for i, source := range q.Sources {
		v.Allowed[i] = t.RuleFor(source, q.Proto, q.Port)
		if v.Allowed[i] == "" && v.Project != "" {
			v.Sources[i].ProjectRule = p.RuleForAnyProject(t, source, q.Proto, q.Port)
		}
	}
	return v
}

// judgeQuery returns this host's whole assessment: that of the access rules, the routes and the network policies.
func (ex *Explainer) judgeQuery(ctx context.Context, p access.Plan, q query) assessment {
	v := judgeRules(p, q)
	// A query with a name asks only how the sources resolve it.
	if q.Name != "" {
		v.Lookups, v.Withheld = ex.judgeLookups(ctx, p, q)
		return v
	}

	v.NoListener, v.Unready = ex.missingListener(p, q), ex.judgeReadiness(ctx, p, q)
	_, refusesTarget := ex.opts.Refused(q.Target)
	for i, source := range q.Sources {
		_, refusesSource := ex.opts.Refused(source)
		v.Sources[i].Refused = refusesSource || refusesTarget
		v.Sources[i].Docker = ex.dockerName(p, source)
	}

	ex.judgeRoutes(q, &v)
	ex.judgeBridges(ctx, p, q, &v)
	cfg := ex.opts.State.PlannedHost()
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
		ex.judgeExits(ctx, p, cfg, q, &v)
	}
	return v
}

// judgePolicies adds the effects of the network policies for one source.
func (a *assessment) judgePolicies(cfg host.Config, q query, i int) {
	twin := func(addr netip.Addr) netip.Addr { return cmp.Or(cfg.IPv6.Addr(addr), addr) }
	s, source := &a.Sources[i], q.Sources[i]
	for family, ends := range [][2]netip.Addr{ipv4: {source, q.Target}, ipv6: {twin(source), twin(q.Target)}} {
		egress, ingress := cfg.Policy.Decide(ends[0], ends[1], cfg.IPv6, q.Proto, q.Port)
		s.Egress[family], s.Ingress[family] = policyEffectOf(egress), policyEffectOf(ingress)
	}
}

func policyEffectOf(d host.PolicyDecision) policyEffect {
	return policyEffect{d.Denied, shorten(cmp.Or(d.By, strings.Join(d.Filter.Policies, ", ")))}
}

// assessmentOf returns the assessment of a host, which may be this one. Its Allowed and Sources are complete.
func (ex *Explainer) assessmentOf(ctx context.Context, p access.Plan, h mesh.Host, q query) (assessment, error) {
	if h.Self {
		return ex.judgeQuery(ctx, p, q), nil
	}
	return ex.requestAssessment(ctx, h.ID, q)
}

// requestAssessment calls MethodQuery on another host.
func (ex *Explainer) requestAssessment(ctx context.Context, to peer.ID, q query) (v assessment, err error) {
	body, err := json.Marshal(q)
	if err == nil {
		body, err = ex.opts.Call(ctx, to, MethodQuery, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &v)
	}
	if err != nil {
		return v, err
	}

	// Callers index both lists by source.
	if len(v.Allowed) != len(q.Sources) || len(v.Sources) != len(q.Sources) {
		err = errors.New("malformed reply")
	}
	return v, err
}

// isNode reports whether an address is that of the node that gave the assessment.
func (a assessment) isNode(addr netip.Addr) bool {
	return a.Node && slices.ContainsFunc(a.Own, func(own netip.Prefix) bool { return own.Addr() == addr })
}

// shorten limits a text to maxText bytes. Texts from other hosts pass through it before they are shown.
func shorten(s string) string {
	if len(s) > maxText {
		return strings.ToValidUTF8(s[:maxText], "") + "…"
	}
	return s
}

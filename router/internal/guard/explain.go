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
	"sync"
	"time"

	"weft/api"
	"weft/host"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/doctor"
	"weft/router/internal/access"
	"weft/router/internal/directory"
)

// MethodExplain is the RPC that asks a host how it treats a connection to one of its containers. Its request and
// reply are a query and a verdict, as JSON.
const MethodExplain = "access.explain"

type query struct {
	Sources []netip.Addr
	Target  netip.Addr
	Proto   uint8
	Port    uint16
}

type verdict struct {
	Subnet  netip.Prefix // of the target; invalid if no running container has the address
	Guarded bool         // the target has access rules
	Rules   string       // as written, shortened
	Closed  string       // why everything is denied, whatever the rules say
	Allowed []string     // the rule that allows each source, or ""
	// Denied has the sources, by index, that the network policies of this host's pods deny.
	Denied map[int]policyDenial `json:",omitempty"`
	// Routes has a result for each source if the target is outside the mesh, and a host advertises a route to it.
	Routes []doctor.Result `json:",omitempty"`
	Via    peer.ID         `json:",omitzero"` // the gateway of that route, if it is another host
	// HostLocal means that such a target is on this host or one of its local bridges, where routes never lead.
	HostLocal bool `json:",omitempty"`
}

const (
	maxExplained   = 32 // sources, and targets
	maxText        = 300
	explainTimeout = 5 * time.Second
)

// HandleExplain answers MethodExplain.
func (g *Guard) HandleExplain(_ context.Context, _ peer.ID, body []byte) ([]byte, error) {
	var q query
	if err := json.Unmarshal(body, &q); err != nil {
		return nil, fmt.Errorf("parse request: %w", err)
	}
	if len(q.Sources) > maxExplained {
		return nil, fmt.Errorf("more than %d sources", maxExplained)
	}
	return json.Marshal(g.judge(g.plan.Load(), q))
}

func (p *plan) judge(q query) verdict {
	v := verdict{Allowed: make([]string, len(q.Sources))}
	t := p.targets[q.Target]
	if t == nil {
		return v
	}
	v.Subnet, v.Guarded, v.Rules = t.subnet, t.Restricted(), shorten(t.Rules)
	if v.Closed, _ = t.closedBecause(); v.Closed != "" {
		return v
	}
	for i, source := range q.Sources {
		rule, _ := t.rules.Match(t.resolve, source, q.Proto, q.Port)
		v.Allowed[i] = rule.Text
	}
	return v
}

func shorten(s string) string {
	if len(s) > maxText {
		return strings.ToValidUTF8(s[:maxText], "") + "…"
	}
	return s
}

// end is one end of a connection.
type end struct {
	addr   netip.Addr
	subnet netip.Prefix // invalid if unknown
	// service is set if it was given by a name that rules can use.
	service directory.Service
}

// connection is what the operator has asked about.
type connection struct {
	source, target string // as typed
	port           string // PORT[/udp]
	sources        []end
	egress         map[int]doctor.Result // see egressProblems
	query
}

// GetAccess handles GET /doctor/access. For each address of the target, it reports whether the sources may connect.
func (g *Guard) GetAccess(ctx context.Context, r *api.Request) (any, error) {
	return g.explain(ctx, r.Query("source"), r.Query("target"))
}

func (g *Guard) explain(ctx context.Context, source, target string) ([]doctor.Result, error) {
	const example = "for example: weft doctor api db:5432"
	for _, name := range []string{source, target} {
		if isIPv6(name) {
			return nil, api.BadRequest("use the name or the IPv4 address: access rules apply equally to both families",
				"cannot check the IPv6 address %q", name)
		}
	}
	at := strings.LastIndexByte(target, ':')
	if at < 0 {
		return nil, api.BadRequest(example, "the target %q has no port", target)
	}
	c := connection{source: source, target: target[:at], port: strings.ToLower(target[at+1:])}
	var err error
	if c.Proto, c.Port, err = access.ParsePort(c.port); err != nil {
		return nil, api.BadRequest(example, "target %q: %v", target, err)
	}
	p, st := g.plan.Load(), g.o.State()
	if c.sources, err = g.ends(p, c.source, directory.Directory.Sources); err != nil {
		return nil, err
	}
	if c.Target, _ = netip.ParseAddr(c.target); g.isRouted(c.Target) {
		return g.explainRouted(ctx, p, st, c), nil
	}
	targets, err := g.ends(p, c.target, directory.Directory.Find)
	if err != nil {
		return nil, err
	}
	// A container on several networks is judged on those that it shares with the source.
	apart := func(t end) bool { return !slices.ContainsFunc(c.sources, t.reaches) }
	if shared := slices.DeleteFunc(slices.Clone(targets), apart); len(shared) > 0 {
		targets = shared
	}
	out := doctor.At(nickname(st, g.o.Self), append(ambiguity(c.source, c.sources), ambiguity(c.target, targets)...))
	if n := max(len(c.sources), len(targets)); n > maxExplained {
		text := fmt.Sprintf("only the first %d of %d addresses are checked; give an address to check another",
			maxExplained, n)
		out = append(out, doctor.Result{Host: nickname(st, g.o.Self), Check: "access", OK: true, Text: text})
		c.sources, targets = c.sources[:min(len(c.sources), maxExplained)], targets[:min(len(targets), maxExplained)]
	}
	for _, s := range c.sources {
		c.Sources = append(c.Sources, s.addr)
	}
	results := make([][]doctor.Result, len(targets))
	var all sync.WaitGroup
	for i, t := range targets {
		all.Go(func() { results[i] = g.explainAt(ctx, p, st, c, t) })
	}
	all.Wait()
	return append(out, slices.Concat(results...)...), nil
}

// isIPv6 reports whether an argument is an IPv6 address, with or without a port.
func isIPv6(s string) bool {
	if at := strings.LastIndexByte(s, ':'); at >= 0 {
		if a, _ := netip.ParseAddr(strings.Trim(s[:at], "[]")); a.Is6() {
			return true
		}
	}
	a, _ := netip.ParseAddr(strings.Trim(s, "[]"))
	return a.Is6()
}

// reaches reports whether the subnets of two ends, as far as they are known, contain each other's address.
func (e end) reaches(o end) bool {
	return (!e.subnet.IsValid() || e.subnet.Contains(o.addr)) && (!o.subnet.IsValid() || o.subnet.Contains(e.addr))
}

// finder is the method of the directory that resolves a source or a target.
type finder func(directory.Directory, string, ...netip.Prefix) directory.Match

// ends resolves an address, a mesh name, or a container of this host.
func (g *Guard) ends(p *plan, name string, find finder) (found []end, err error) {
	if a, err := netip.ParseAddr(name); err == nil {
		if host.VirtualRange.Contains(a) {
			return nil, api.BadRequest("use its name, which `weft services` lists",
				"%v is a virtual IP, and access rules apply to its replicas", a)
		}
		found = []end{{addr: a}}
	} else {
		d := p.names
		d.Table, _ = g.o.Names() // the plan follows only the names in local rules
		d.Counts = p.counts
		m := find(d, name)
		if strings.EqualFold(name, access.Published) {
			m = p.match(access.Published, nil)
		}
		for _, s := range m.Services {
			for _, w := range s.Workloads {
				found = append(found, end{addr: w.Addr, subnet: w.Subnet, service: s})
			}
		}
	}
	if len(found) == 0 && name != "" {
		for _, a := range g.o.Containers.Report([]string{name}) {
			for _, addr := range a.Addresses {
				found = append(found, end{addr: addr.Addr(), subnet: addr.Masked()})
			}
		}
	}
	for i, e := range found {
		if t := p.targets[e.addr]; t != nil {
			found[i].subnet = t.subnet
		}
	}
	if len(found) == 0 {
		return nil, &api.Error{
			Msg:  fmt.Sprintf("nothing on the mesh is named %q", name),
			Tip:  "`weft status dns` lists the names; an address works too",
			Code: 404,
		}
	}
	slices.SortFunc(found, func(a, b end) int { return a.addr.Compare(b.addr) })
	return slices.CompactFunc(found, func(a, b end) bool { return a.addr == b.addr }), nil
}

// explainAt asks the host that owns one of the target's addresses.
func (g *Guard) explainAt(ctx context.Context, p *plan, st *mesh.State, c connection, t end) []doctor.Result {
	c.Target = t.addr
	c.egress = g.egressProblems(ctx, p, st, c.query)
	i := slices.IndexFunc(st.Hosts, func(h mesh.Host) bool { return p.owns(h.ID.String(), t.addr) })
	if i < 0 || st.Hosts[i].Self {
		return doctor.At(nickname(st, g.o.Self), c.results(g.judge(p, c.query), ""))
	}
	h := st.Hosts[i]
	if !h.Record.Has(mesh.FeatureAccess) {
		v := verdict{Subnet: cmp.Or(t.subnet, netip.PrefixFrom(t.addr, 0).Masked())}
		v.Allowed = make([]string, len(c.Sources))
		return doctor.At(nickname(st, h.ID), c.results(v, "this host's release does not enforce access rules"))
	}
	v, err := g.ask(ctx, h.ID, c.query)
	if err != nil {
		return []doctor.Result{{
			Host:  nickname(st, h.ID),
			Check: "access",
			Text:  fmt.Sprintf("cannot query the rules of %v; its last rules still apply: %v", t.addr, err),
			Try:   "weft doctor " + nickname(st, h.ID),
		}}
	}
	return doctor.At(nickname(st, h.ID), c.results(v, ""))
}

func (g *Guard) ask(ctx context.Context, to peer.ID, q query) (v verdict, err error) {
	ctx, cancel := context.WithTimeout(ctx, explainTimeout)
	defer cancel()
	body, err := json.Marshal(q)
	if err == nil {
		body, err = g.o.Call(ctx, to, MethodExplain, body)
	}
	if err == nil {
		err = json.Unmarshal(body, &v)
	}
	if err == nil && len(v.Allowed) != len(q.Sources) {
		err = errors.New("malformed reply")
	}
	return v, err
}

func nickname(st *mesh.State, id peer.ID) string { return st.Arguments()(id) }

// results describes a verdict, with one result for the sources that share an outcome. open is why a target has no
// rules, if there is a special reason.
func (c connection) results(v verdict, open string) (out []doctor.Result) {
	target := end{addr: c.Target, subnet: v.Subnet}
	shared := slices.ContainsFunc(c.sources, target.reaches)
	var sources [][]string
	for i, s := range c.sources {
		r := doctor.Result{Check: "access"}
		switch {
		case !v.Subnet.IsValid():
			r.Text, r.Try = "fails: no running container has that address", "weft ps --all"
		case !target.reaches(s) && shared: // its address on another network
			continue
		case !target.reaches(s):
			r.Text, r.Try = "is denied: they are in different subnets", "connect both to the same network"
		case !v.Guarded:
			r.OK, r.Text = true, "is allowed: "+cmp.Or(open, c.target+" has no access rules")
		case v.Closed != "":
			r.Text, r.Try = "is denied: "+shorten(v.Closed), "run `weft status` on this host"
		case v.Allowed[i] != "":
			r.OK, r.Text = true, "is allowed by the rule "+shorten(v.Allowed[i])
		default:
			r.Text = fmt.Sprintf("is denied: no rule matches in %q", shorten(v.Rules))
			r.Try = fmt.Sprintf("add %s:%s to its label %s, or to its `weft attach --allow`",
				c.ruleSource(s), c.port, attach.LabelAllow)
		}
		if r.OK {
			r = c.withPolicies(r, v, i)
		}
		at := slices.Index(out, r)
		if at < 0 {
			at, out, sources = len(out), append(out, r), append(sources, nil)
		}
		sources[at] = append(sources[at], s.addr.String())
	}
	for i := range out {
		out[i].Text = fmt.Sprintf("%s to %s port %s %s",
			withAddrs(c.source, few(sources[i])), withAddrs(c.target, c.Target.String()), c.port, out[i].Text)
	}
	return out
}

// ruleSource returns how a rule can refer to a source, and to nothing unrelated.
func (c connection) ruleSource(s end) string {
	switch {
	case s.service.Name == "":
		return s.addr.String()
	case s.service.Network != "" && len(unrelated(c.sources)) > 0:
		return s.service.String()
	}
	return c.source
}

// unrelated returns the services of some ends, if they are different ones that share a name.
func unrelated(ends []end) []string {
	var services []directory.Service
	for _, e := range ends {
		if !slices.ContainsFunc(services, func(s directory.Service) bool { return s.Subnet == e.service.Subnet }) {
			services = append(services, e.service)
		}
	}
	return directory.Match{Services: services}.Ambiguous()
}

// ambiguity explains a name that means different services.
func ambiguity(name string, ends []end) []doctor.Result {
	services := unrelated(ends)
	if len(services) == 0 {
		return nil
	}
	text := fmt.Sprintf("%s is ambiguous, so each of these is checked: %s", name, few(services))
	return []doctor.Result{{Check: "access", OK: true, Text: text}}
}

func withAddrs(name, addrs string) string {
	if name == addrs {
		return name
	}
	return name + " (" + addrs + ")"
}

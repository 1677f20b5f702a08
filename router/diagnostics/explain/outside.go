package explain

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"
	"time"

	"weft/api/doctor"
	"weft/api/workload"
	"weft/host"
	"weft/host/netns"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/router/access"
	"weft/router/accessrule"
)

// serviceTimeout leaves time for the reply to another host's query.
const serviceTimeout = QueryTimeout - time.Second

// sourceAddr returns the address from which a network namespace would connect to a target. It sends no packet.
func sourceAddr(netNS string, to netip.Addr) (from netip.Addr, err error) {
	err = netns.RunInside(netNS, func() error {
		c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(to, 9)))
		if err != nil {
			return err
		}
		from = c.LocalAddr().(*net.UDPAddr).AddrPort().Addr().Unmap()
		return c.Close()
	})
	return from, err
}

// judgeExits completes this host's assessment on connections to a target outside the mesh, by setting each source's
// Exit: the outcome that doctor reports for it. The Exit stays zero if a Kubernetes Service or the source's egress
// policies decide the outcome. Both occur only on a node, which is a host in node mode.
func (ex *Explainer) judgeExits(ctx context.Context, p access.Plan, cfg host.Config, q query, v *assessment) {
	// atNode lists the indexes of the sources whose connections reach the node's own network stack: the node itself,
	// and the workloads for which exitOf finds no earlier outcome.
	var atNode []int
	for i, source := range q.Sources {
		if !v.isNode(source) {
			v.Sources[i].Exit = ex.exitOf(p, cfg, q, source)
		}
		if v.Sources[i].Exit.Text == "" {
			atNode = append(atNode, i)
		}
	}
	if len(atNode) == 0 {
		return
	}

	// The node may translate the target to a Service's endpoints. q.Backend marks a target that is such an endpoint
	// already, and is not translated again.
	hostNets, err := ex.opts.HostLocal()
	localIndex := slices.IndexFunc(hostNets, func(l netip.Prefix) bool { return l.Contains(q.Target) })
	isNodeAddr := q.Target == host.BridgeAddr ||
		slices.Contains(hostNets, prefixes.Host(q.Target))
	if err == nil && !q.Backend {
		ctx, cancel := context.WithTimeout(ctx, serviceTimeout)
		defer cancel()
		name := map[uint8]string{accessrule.TCP: "TCP", accessrule.UDP: "UDP", sctp: "SCTP"}[q.Proto]
		to := netip.AddrPortFrom(q.Target, q.Port)
		v.Service, err = ex.opts.Service(ctx, workload.ServiceQuery{To: to, Protocol: name, Local: isNodeAddr})
	}

	// The caller judges the sources whose Exit stays zero: at the Service's endpoints, or by their egress policies.
	for _, i := range atNode {
		switch exit := &v.Sources[i].Exit; {
		case err != nil:
			*exit = uncheckable(fmt.Sprintf("the node cannot tell whether it translates that address: %v", err))
		case v.Service.Name != "":
		case isNodeAddr:
			*exit = ownNode
		case localIndex >= 0 && !v.isNode(q.Sources[i]):
			*exit = uncheckable(fmt.Sprintf("that address is on a local bridge of the node (%v)", hostNets[localIndex]))
		}
	}
}

// exitOf returns what becomes of a connection from a local workload to a target outside the mesh. The result is zero if
// the connection reaches this host and this host is a node, which forwards it.
func (ex *Explainer) exitOf(p access.Plan, cfg host.Config, q query, source netip.Addr) doctor.Result {
	const routes = "advertise a route to it: see docs/routes.md"
	local := p.Target(source)
	switch {
	case local == nil:
		return fails("fails: no running container has the source address", "weft containers")
	case local.IsClient:
		return ex.byExitNode(source, q, fails("does not use the mesh, which has no route to that address", routes))
	}

	// The workload's own routing table decides through which interface the connection leaves.
	from, err := ex.sourceAddr(local.NetNS, q.Target)
	from, _ = ex.opts.IPv6.IPv4(from)
	to := netip.AddrPortFrom(q.Target, q.Port)
	switch {
	case errors.Is(err, syscall.ENETUNREACH), errors.Is(err, syscall.EADDRNOTAVAIL):
		// The exit node's hint comes first, because a default route of the source's own would bypass the exit node.
		for _, a := range q.Sources {
			if t := p.Target(a); t != nil && t.Key == local.Key {
				if r := ex.byExitNode(a, q, doctor.Result{OK: true}); !r.OK {
					return r
				}
			}
		}
		return fails("fails: the source has no route to that address", "give it a default route, or "+routes)
	case err != nil:
		return uncheckable(fmt.Sprintf("the source's routes are unreadable: %v", err))
	case p.Target(from) == nil || p.Target(from).Key != local.Key:
		// The workload would send from an address that is not one of its mesh addresses, such as a Docker bridge's.
		return allowed(fmt.Sprintf("leaves from %v, outside the mesh, so weft does not filter it; "+
			"other firewalls were not checked", from))
	case cfg.Node.Enabled:
		return doctor.Result{}
	case slices.Contains(cfg.DNS, to),
		q.Target == host.BridgeAddr && int(q.Port) == cfg.CatalogPort && q.Proto == accessrule.TCP:
		return allowed("is allowed: it is a service of weft")
	}
	return ex.byExitNode(from, q, fails("is denied: the mesh has no route to that address", routes))
}

// byExitNode returns the result for a connection that an exit node would serve, and otherwise the given result.
func (ex *Explainer) byExitNode(source netip.Addr, q query, otherwise doctor.Result) doctor.Result {
	r, _, found := ex.opts.Route(source, q.Target)
	if !found {
		return otherwise
	}
	if r.OK {
		r.Text += ", unless the address is that host's own"
	}
	return r
}

// explainOutside asks the hosts of the sources about a target outside the mesh, and follows a Service to its endpoints.
func (ex *Explainer) explainOutside(
	ctx context.Context, p access.Plan, st *mesh.State, c connection,
) (out []doctor.Result) {
	c.Outside = true
	origins := ex.queryOrigins(ctx, p, st, c.query)

	results := make([]doctor.Result, len(origins))
	var service workload.Service
	var sourcesOfService []end
	for i, o := range origins {
		source := o.assessment.sourceAt(i)
		switch {
		case o.host.ID.IsZero():
			results[i] = fails("does not use the mesh: neither address is on it", "weft containers")
		case o.err != nil:
			results[i] = o.noAnswerResult(st)
		case source.Exit.Text != "":
			results[i] = doctor.Result{
				OK:   source.Exit.OK,
				Text: shorten(source.Exit.Text),
				Try:  shorten(source.Exit.Try),
			}
		case o.assessment.Service.Name != "" && len(o.assessment.Service.Backends) == 0:
			results[i] = fails("fails: the Service "+shorten(o.assessment.Service.Name)+
				" has no ready endpoint for that port", "check the Service's ports and its pods")
		case o.assessment.Service.Name != "" && !c.Backend:
			// These sources get their results from the Service's endpoints below.
			service, sourcesOfService = o.assessment.Service, append(sourcesOfService, c.sources[i])
			continue
		default:
			results[i] = byPolicies(allowed("is allowed to leave the node: no NetworkPolicy restricts it"), "",
				source.Egress[c.families[0]], policyEffect{})
		}

		// A result names the source's host, or this one if the source has none.
		results[i].Host = hostArgument(st, ex.opts.Self)
		if !o.host.ID.IsZero() {
			results[i].Host = hostArgument(st, o.host.ID)
		}
	}

	out = c.describeOutcomes(results, c.families[0])
	if len(sourcesOfService) > 0 {
		c.sources, c.Outside = sourcesOfService, false
		out = append(out, ex.explainService(ctx, p, st, c, service)...)
	}
	return out
}

// explainService explains the connections to the endpoints of a Kubernetes Service.
func (ex *Explainer) explainService(
	ctx context.Context, p access.Plan, st *mesh.State, c connection, s workload.Service,
) []doctor.Result {
	c.targetArg, c.Backend = "Service "+shorten(s.Name), true
	var targets []end
	for _, b := range s.Backends {
		targets = append(targets, ex.endAt(p, st, b.Addr()))
	}
	return ex.explainEach(ctx, p, st, c, targets, func(c *connection, i int) { c.Port = s.Backends[i].Port() })
}

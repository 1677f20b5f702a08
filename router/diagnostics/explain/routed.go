package explain

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"sync"

	"weft/api/doctor"
	"weft/mesh"
	"weft/peer"
	"weft/router/access"
)

// isRouted reports whether a host advertises a route to a target outside the mesh.
func (ex *Explainer) isRouted(target netip.Addr) bool {
	_, _, found := ex.opts.Route(netip.Addr{}, target)
	return found
}

// judgeRoutes completes the assessment for a target to which a host advertises a route.
func (ex *Explainer) judgeRoutes(q query, v *assessment) {
	if !ex.isRouted(q.Target) {
		return
	}

	for _, source := range q.Sources {
		r, via, _ := ex.opts.Route(source, q.Target)
		v.Routes, v.Via = append(v.Routes, r), via
	}

	// This host may be the gateway, and a route never leads to the gateway's own addresses.
	local, err := ex.opts.HostLocal()
	if err != nil {
		ex.opts.Log.Warn("cannot check a routed address against this host's own", "err", err)
	}
	v.HostLocal = slices.ContainsFunc(local, func(p netip.Prefix) bool { return p.Contains(q.Target) })
}

// endsAtGateway reports whether a gateway has the target itself, and so does not forward to it. A gateway whose router
// does not answer still forwards, so an error counts as false.
func (ex *Explainer) endsAtGateway(ctx context.Context, p access.Plan, gateway peer.ID, q query) bool {
	switch gateway {
	case peer.ID{}:
		return false
	case ex.opts.Self:
		return ex.judgeQuery(ctx, p, q).HostLocal
	}
	v, err := ex.requestAssessment(ctx, gateway, q)
	return err == nil && v.HostLocal
}

// explainRouted asks the host of each source about a connection to a routed address, and returns a result for each
// source.
func (ex *Explainer) explainRouted(ctx context.Context, p access.Plan, st *mesh.State, c connection) []doctor.Result {
	sources := c.sources[:min(len(c.sources), maxExplained)]
	out := make([]doctor.Result, len(sources))
	var wg sync.WaitGroup
	for i, s := range sources {
		wg.Go(func() {
			q := c.query
			q.Sources = []netip.Addr{s.addr}
			out[i] = ex.routeOf(ctx, p, st, q)
			out[i].Text = fmt.Sprintf("%s to %s port %s %s",
				withAddrs(c.sourceArg, s.addr.String()), withAddrs(c.targetArg, c.Target.String()),
				c.portText(), out[i].Text)
		})
	}
	wg.Wait()

	// A container on several networks needs the route on only one of them, so its other addresses are not reported as
	// failures. A WireGuard client does not choose its source address by the route, so its failures stay: they have
	// another Check.
	hostHasRoute := map[string]bool{}
	for _, r := range out {
		hostHasRoute[r.Host] = hostHasRoute[r.Host] || r.OK
	}
	oneService := len(unrelatedServices(sources)) == 0
	return slices.DeleteFunc(out, func(r doctor.Result) bool {
		return oneService && hostHasRoute[r.Host] && !r.OK && r.Check == "route"
	})
}

// routeOf returns the result for a query with one source, as that source's host sees it.
func (ex *Explainer) routeOf(ctx context.Context, p access.Plan, st *mesh.State, q query) (result doctor.Result) {
	owner, known := ownerOf(p, st, q.Sources[0])
	if !known {
		return doctor.Result{
			Host:  hostArgument(st, ex.opts.Self),
			Check: "route",
			Text:  "fails: the source is not a mesh address",
			Try:   "weft containers",
		}
	}

	// The source's host decides about the route, so its assessment is needed.
	v, err := ex.assessmentOf(ctx, p, owner, q)

	result.Check = "route"
	source := v.sourceAt(0)
	switch {
	case err != nil:
		result.Text = fmt.Sprintf("cannot be checked, because the source's host does not answer: %v", err)
		result.Try = doctorCommand(st, owner.ID)
	case source.Egress[ipv4].Denied:
		result = byPolicies(result, "", source.Egress[ipv4], policyEffect{})
		result.Check = "access"
	case len(v.Routes) != 1:
		result.Text, result.Try = "uses no route: this host has not learned of it", doctorCommand(st, owner.ID)
	case v.Routes[0].OK && ex.endsAtGateway(ctx, p, v.Via, q):
		result.Text = fmt.Sprintf("is denied: the gateway %s does not forward to its own addresses or local bridges",
			hostName(st, v.Via))
		result.Try = "import that service on the gateway: see --import in `weft help expose`"
	default:
		result.OK, result.Text, result.Try = v.Routes[0].OK, shorten(v.Routes[0].Text), shorten(v.Routes[0].Try)
	}

	// Add the details that apply whatever the route's state.
	if by := source.Egress[ipv4].Policies; result.OK && by != "" {
		result.Text += ", and is allowed by an egress rule of NetworkPolicy " + shorten(by)
	}
	if !result.OK && source.Client {
		result.Check = "client"
		result.Text += "; wg-quick sends to routed networks from the first address of the client's Address line"
	}
	result.Host = hostArgument(st, owner.ID)
	return result
}

package subnetroutes

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"weft/api"
	"weft/api/report"
	"weft/dns/directory"
	"weft/host"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// An exit node is the gateway of host.Internet. Containers get that route as their last default route, so it applies to
// those that have only internal networks. They have no other way out while it is down.
//
// The route has a bucket and an entry kind of its own. Release 0.12.0 would take it for a prefix that contains the
// gateway's other routes, and open those to its networks.
const exitBucket = "exit"

var exitKind = routeKind(oplog.KindExit, "exit routes")

func isExit(r payload.Route) bool    { return r.Prefix == host.Internet }
func isNotExit(r payload.Route) bool { return !isExit(r) }

func bucketOf(prefix netip.Prefix) string {
	if prefix == host.Internet {
		return exitBucket
	}
	return bucket
}

// withExit puts the entries of a host's exit before those of its other routes. It ignores entries of the wrong kind,
// and the exit of a host that was rolled back to a release that cannot withdraw it.
func withExit(h mesh.Host, exit, routes []payload.Route) []payload.Route {
	routes = slices.DeleteFunc(slices.Clone(routes), isExit)
	if !h.Record.Has(mesh.FeatureExit) {
		return routes
	}
	return append(slices.DeleteFunc(slices.Clone(exit), isNotExit), routes...)
}

const seeExit = ": see docs/exit-node.md"

const fullTunnelWarning = "the client sends all of its traffic to the exit node. It then has no IPv6, and cannot " +
	"reach that host's own public address through the tunnel" + seeExit

// exitWarnings returns the advice for a new exit node. local is the result of Kernel.HostLocalNetworks.
func exitWarnings(networks []string, local []netip.Prefix) []string {
	out := []string{"other hosts need --accept-exit=" + strings.Join(networks, ",") + ". There, only containers " +
		"whose networks are all internal use the exit, and they need a public DNS server in --dns" + seeExit}

	// A host without a public address is behind a NAT. weft cannot reliably learn the NAT's address, and so cannot
	// exclude it from the exit.
	if !slices.ContainsFunc(local, isPublic) {
		out = append(out, "this host is behind a NAT, whose public address the exit reaches from the inside. A home "+
			"router may show its admin page there"+seeExit)
	}
	return out
}

// ParseAcceptExit parses the values of --accept-exit, which name networks as --network does.
func ParseAcceptExit(values []string) ([]string, error) {
	// If the user takes the flag for a switch, it consumes the next argument. That may be a token, which the error
	// must not repeat.
	const longest = 63
	switches := []string{"true", "false", "1", "0", host.Internet.String()}
	for _, v := range values {
		if slices.Contains(switches, v) || strings.HasPrefix(v, "-") || len(v) > longest {
			return nil, api.BadRequest("for example --accept-exit=mail, or --accept-exit= for none",
				"the value must list the weft networks that may use an exit node, by subnet or by a name of up to %d "+
					"characters", longest)
		}
	}

	networks, _, err := parseNetworks(values, directory.Networks{}, host.Internet)
	return networks, err
}

// exitConsent compares the networks that exit nodes offer to serve with those that this host accepts.
type exitConsent struct {
	listed          []string       // Inputs.AcceptExit
	served          []string       // those of listed that a gateway offers to serve
	declinedSubnets []netip.Prefix // the subnets that a gateway offers to serve, but that are not listed
	isExitNode      bool           // this host is an exit node, and so uses no other
}

// limitExits reduces other hosts' offers of host.Internet to the networks that this host lists. An internal network
// is otherwise closed, so a gateway alone must not open it.
func (pl *planner) limitExits() exitConsent {
	consent := exitConsent{listed: pl.AcceptExit, isExitNode: slices.Contains(pl.ownPrefixes, host.Internet)}
	if consent.isExitNode || pl.Node {
		return consent
	}

	listedSubnets := pl.resolveNetworks(consent.listed)
	for i := range pl.offers[host.Internet] {
		exit := &pl.offers[host.Internet][i]

		// A host has one exit at a time, so it must never choose one that serves none of its networks.
		exit.declined = true
		for _, network := range consent.listed {
			if pl.offerServes(*exit, network) {
				exit.declined = false
				consent.served = append(consent.served, network)
			}
		}

		// Doctor needs the rest of the offer to say that only this host's consent is missing.
		for _, subnet := range exit.subnets {
			if !slices.Contains(listedSubnets, subnet) {
				consent.declinedSubnets = append(consent.declinedSubnets, subnet)
			}
		}
		exit.subnets = prefixes.Common(exit.subnets, listedSubnets)
	}
	return consent
}

// offerServes reports whether an offer includes a network, which may have no subnet yet.
func (pl *planner) offerServes(o offer, network string) bool {
	named := slices.ContainsFunc(o.networks, func(n string) bool { return strings.EqualFold(n, network) })
	return named || len(prefixes.Common(o.subnets, pl.resolveNetworks([]string{network}))) > 0
}

// notices reports the listed networks that have no exit node.
func (c exitConsent) notices() (out []report.Notice) {
	for _, network := range c.listed {
		switch {
		case c.isExitNode:
			out = append(out, report.Notice{
				Code:    report.NoticeRouteDown,
				Message: fmt.Sprintf("--accept-exit lists %s, but this host is an exit node itself", network),
				Hint: "to remain one, run `weft set --accept-exit=`; to close this exit for all of its networks and " +
					"use another, run `weft hide --route 0.0.0.0/0`",
			})
		case !slices.Contains(c.served, network):
			out = append(out, report.Notice{
				Code:    report.NoticeRouteDown,
				Message: fmt.Sprintf("--accept-exit lists %s, but no exit node serves that network", network),
				Hint: "on the exit node, run `weft expose --route 0.0.0.0/0 --network NETWORKS`. That replaces its " +
					"list, so include the networks that `weft status routes` shows there. It needs weft 0.13.0. " +
					"If the name is wrong, correct --accept-exit here instead",
			})
		}
	}
	return out
}

// declinesExit reports whether only this host's consent is missing for a connection to use an exit node.
func (p Plan) declinesExit(source, target netip.Addr) bool {
	leadsThere := func(r route) bool {
		return r.Prefix == host.Internet && prefixes.AnyContains(r.destinations, target)
	}
	return slices.Contains(p.exit.declinedSubnets, p.subnetOf(source)) && slices.ContainsFunc(p.routes, leadsThere)
}

// checkExit returns an error if this host cannot become an exit node for the networks.
func (f *Feature) checkExit(networks []string) error {
	switch {
	case f.opts.Node:
		return api.BadRequest("choose another host", "a host in node mode cannot be an exit node")
	case len(f.opts.AcceptExit) > 0:
		return api.BadRequest("choose another host", "a host with --accept-exit cannot be an exit node itself")
	case len(networks) == 0:
		return api.BadRequest("list those that may use it with --network", "an exit node has no default network")
	}
	return nil
}

// UsesExit reports whether a network is among those listed in --accept-exit. On an exit node none is, because every
// default route there leads to the same uplink.
func (f *Feature) UsesExit(listed []string, n payload.Network) bool {
	_, isExitNode := (*f.ownRoutes.Load())[host.Internet]
	return !isExitNode && slices.ContainsFunc(listed, func(network string) bool {
		return strings.EqualFold(network, n.Name) ||
			slices.Contains(subnetsOf(f.opts.State.Subnets().ByName, network), n.Subnet)
	})
}

// CheckBypass returns an error if a Docker network that is not internal is among those listed in --accept-exit. Docker
// gives its containers a default route through this host, which would take their traffic past the exit.
func (f *Feature) CheckBypass(listed []string, n payload.Network) error {
	if !f.UsesExit(listed, n) {
		return nil
	}
	return api.BadRequest("use a network that was created with --internal, on which Docker ignores -p, "+
		"or leave this one out of --accept-exit: see docs/exit-node.md",
		"the network %s is not internal, so its containers would bypass the exit node", n.Name)
}

// exitRefusal is refusalFor for host.Internet.
func (pl *planner) exitRefusal(own bool) refusal {
	switch {
	case pl.Node: // a node would forward to its own uplink whenever the route is missing
		return refusal{reason: "node mode does not support exit nodes"}
	case !own && len(pl.exit.served) == 0:
		return refusal{reason: "this host's --accept-exit lists none of its networks"}
	}
	return refusal{}
}

// exitExceptions returns the destinations that do not go through the exit: the mesh, the other routes in use, and on a
// host that accepts the exit, its own networks. The gateway then cannot send from any of these addresses either.
func (pl *planner) exitExceptions(exit route, all []route) []netip.Prefix {
	except := append(slices.Clone(pl.knownSubnets), pl.Range)
	for _, r := range all {
		if r.Prefix != host.Internet && r.State != report.RouteRefused {
			except = append(except, r.Prefix)
		}
	}

	// A network that is directly attached stays local, even if it has public addresses.
	for _, n := range pl.Own {
		if !exit.isOwn && !n.NextHop && n.Dev != "" {
			except = append(except, n.Prefix)
		}
	}
	return except
}

package subnetroutes

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"weft/api/report"
	"weft/dns/directory"
	"weft/host"
	"weft/host/underlay"
	"weft/internal/bools"
	"weft/internal/prefixes"
	"weft/peer"
	"weft/router/core"
	"weft/router/payload"
)

// Limits, which docs/limits.md lists.
const (
	maxAdvertised = 64  // prefixes of one host
	maxNetworks   = 16  // of one prefix on one host
	maxAccepted   = 256 // prefixes that one host accepts
)

// Gateway is a member that advertises routes.
type Gateway struct {
	ID         peer.ID
	Name       string
	Up         bool            // this host's tunnel to it works; true for this host
	RouterDown bool            // it still forwards, but cannot follow changes
	Routes     []payload.Route // sorted
	// Standby has the prefixes for which other gateways are preferred. Only those of this host have a reason.
	Standby map[netip.Prefix]string
}

// Inputs is everything that the routes depend on.
type Inputs struct {
	Self     peer.ID
	Gateways []Gateway          // sorted by ID
	Accept   []netip.Prefix     // this host accepts prefixes within these
	Own      []underlay.Network // this host's other networks
	// Current has the prefixes that this host accepts now, with the gateway in use or the zero ID.
	Current map[netip.Prefix]peer.ID

	AcceptExit []string // the networks for which this host accepts host.Internet, which Accept never covers
	Node       bool     // it is in node mode

	// LeftOut has the prefixes whose firewall rules the kernel has refused. They stay in Plan.Host, to be retried.
	LeftOut []netip.Prefix

	Range   netip.Prefix // of the mesh
	Subnets core.Subnets

	Local   []netip.Prefix   // subnets of this host's containers and clients
	Clients [][]netip.Prefix // the addresses of each of its clients
	Claimed []netip.Prefix   // addresses of other hosts' containers outside Range, which would override a route
	MTUs    map[peer.ID]int  // by host that has a tunnel: the path's MTU, or 0 if it is not lower than the device's
}

// Plan is the desired state of the routes. It is immutable.
type Plan struct {
	Host host.Routes
	// Via has the accepted prefixes, each with the host whose allowed IPs get it, or the zero ID if it is down.
	Via map[netip.Prefix]peer.ID

	routes       []route // sorted by prefix
	networks     directory.Networks
	knownSubnets []netip.Prefix // all that are known
	exit         exitConsent
}

// route is the decision about one prefix.
type route struct {
	report.Route
	isOwn             bool           // this host advertises it
	offeredNetworks   []string       // those that the gateway in use has named for it
	inheritedNetworks []string       // those that it has named for wider prefixes
	servedSubnets     []netip.Prefix // those that the gateway in use forwards
	// servedSubnets, then those of other gateways; their containers get the route
	routedSubnets []netip.Prefix
	sources       []netip.Prefix // the addresses that may use the route, including those in aliases
	aliases       []host.SourceNAT
	refusal       refusal
	destinations  []netip.Prefix // see host.Route.Destinations
}

// offer is one gateway's advertisement of a prefix.
type offer struct {
	*Gateway
	networks          []string
	inheritedNetworks []string       // the networks of the gateway's other prefixes that contain this one
	lacksRoute        bool           // the gateway has no route to the prefix
	subnets           []netip.Prefix // of networks and inheritedNetworks
	declined          bool           // it is an exit for none of the networks in Inputs.AcceptExit
}

// planner holds what MakePlan derives from its inputs.
type planner struct {
	Inputs
	offers       map[netip.Prefix][]offer
	ownPrefixes  []netip.Prefix // the prefixes that this host advertises
	knownSubnets []netip.Prefix // all that are known, sorted
	// membersBySubnet caches the addresses of each subnet that no narrower subnet contains.
	membersBySubnet map[netip.Prefix][]netip.Prefix
	exit            exitConsent
}

// MakePlan decides about the routes to networks outside the mesh, such as a LAN. A host that advertises such a prefix
// is a gateway for it. This host exports the prefixes that it advertises itself, and accepts or refuses each of the
// others, choosing one gateway. The route to host.Internet is called the exit.
func MakePlan(in Inputs) Plan {
	if len(in.Gateways) == 0 {
		// There are no routes. The plan only notes the networks that --accept-exit lists.
		return Plan{exit: exitConsent{listed: in.AcceptExit}}
	}

	routePlanner := newPlanner(in)
	plan := Plan{
		Via:          map[netip.Prefix]peer.ID{},
		networks:     in.Subnets.ByName,
		knownSubnets: routePlanner.knownSubnets,
		exit:         routePlanner.exit,
	}

	for _, prefix := range routePlanner.prefixesByPriority() {
		plan.routes = append(plan.routes, routePlanner.decide(prefix, plan.Via))
	}

	// Convert the decisions to the host's configuration. This needs a second loop, because the exit covers every
	// destination except the mesh and the other routes, which must all be decided first.
	slices.SortFunc(plan.routes, func(a, b route) int { return a.Prefix.Compare(b.Prefix) })
	for i, r := range plan.routes {
		hostRoute := host.Route{Prefix: r.Prefix, Sources: r.sources}
		if r.Prefix == host.Internet {
			hostRoute.Except = routePlanner.exitExceptions(r, plan.routes)
		}
		plan.routes[i].destinations = hostRoute.Destinations()

		switch {
		case r.State == report.RouteRefused: // it is only reported
		case r.isOwn:
			plan.Host.Exported = append(plan.Host.Exported, hostRoute)
		default:
			hostRoute.MTU, hostRoute.Aliases = in.MTUs[plan.Via[r.Prefix]], r.aliases
			plan.Host.Accepted = append(plan.Host.Accepted, hostRoute)
		}
	}
	return plan
}

// prefixesByPriority returns the prefixes that any gateway advertises. Only maxAccepted can be accepted, so those that
// are accepted already come first, and a new one displaces none.
func (pl *planner) prefixesByPriority() []netip.Prefix {
	var alreadyAccepted, others []netip.Prefix
	for _, prefix := range slices.SortedFunc(maps.Keys(pl.offers), netip.Prefix.Compare) {
		if _, ok := pl.Current[prefix]; ok {
			alreadyAccepted = append(alreadyAccepted, prefix)
		} else {
			others = append(others, prefix)
		}
	}
	return append(alreadyAccepted, others...)
}

// decide returns the route for a prefix, which is refused, exported as this host's own, or accepted. via has the
// gateways of the prefixes accepted so far, and gains an entry if this one is accepted.
func (pl *planner) decide(prefix netip.Prefix, via map[netip.Prefix]peer.ID) route {
	r := pl.newRoute(prefix)
	r.refusal = pl.refusalFor(prefix, r.isOwn, len(via))
	switch {
	case r.refusal.reason != "":
		r.State, r.Reason = report.RouteRefused, r.refusal.reason
	case r.isOwn:
		pl.completeOwnRoute(&r)
	default:
		via[prefix] = pl.chooseGateway(&r)
	}

	// LeftOut has the prefixes whose firewall rules the kernel has rejected. They are shown as down, but stay in
	// the plan to be retried.
	if r.State != report.RouteRefused && slices.Contains(pl.LeftOut, prefix) {
		r.State, r.Reason = report.RouteDown, "this host could not apply its firewall rules"
	}
	return r
}

// newPlanner collects the offers of all gateways by prefix. An offer is one gateway's advertisement of a prefix, with
// the mesh networks that may use it. newPlanner resolves the names of those networks to subnets.
func newPlanner(in Inputs) *planner {
	pl := &planner{Inputs: in, offers: map[netip.Prefix][]offer{}, membersBySubnet: map[netip.Prefix][]netip.Prefix{}}

	// An auxiliary address is in use as a subnet of its own, but a workload there belongs to the network around it.
	isAuxiliary := func(p netip.Prefix) bool { return p.IsSingleIP() && in.Range.Contains(p.Addr()) }
	subnets := slices.DeleteFunc(in.Subnets.All(), isAuxiliary)
	pl.knownSubnets = prefixes.Sorted(slices.Concat(subnets, in.Claimed, in.Local))

	for i := range in.Gateways {
		g := &in.Gateways[i]
		offers := offersOf(g)
		for prefix, o := range offers {
			// A gateway that forwards 10.1.0.0/16 for a network also forwards 10.1.2.0/24 for it. So an offer inherits
			// the networks of the same gateway's wider prefixes.
			for wider, other := range offers {
				// The prefix of an exit node, 0.0.0.0/0, contains all others, but gives no access to them.
				if wider != prefix && wider != host.Internet && prefixes.Contains(wider, prefix) {
					o.inheritedNetworks = append(o.inheritedNetworks, other.networks...)
				}
			}
			slices.Sort(o.inheritedNetworks)
			o.subnets = prefixes.Sorted(pl.resolveNetworks(slices.Concat(o.networks, o.inheritedNetworks)))
			pl.offers[prefix] = append(pl.offers[prefix], o)
			if g.ID == in.Self {
				pl.ownPrefixes = append(pl.ownPrefixes, prefix)
			}
		}
	}

	pl.ownPrefixes = prefixes.Sorted(pl.ownPrefixes)
	// Other hosts' exits count only for the networks that this host lists in --accept-exit.
	pl.exit = pl.limitExits()
	return pl
}

// offersOf groups a gateway's entries by prefix. It ignores what exceeds the limits, which only a malicious host sends.
func offersOf(g *Gateway) map[netip.Prefix]offer {
	offers := map[netip.Prefix]offer{}
	for _, r := range g.Routes {
		o, known := offers[r.Prefix]
		tooManyRoutes := !known && len(offers) == maxAdvertised
		if r.Network == "" || tooManyRoutes || len(o.networks) == maxNetworks {
			continue
		}

		if !known {
			o.Gateway = g
			// An entry without a network says that the gateway has no route to the prefix.
			_, o.lacksRoute = slices.BinarySearchFunc(g.Routes, payload.Route{Prefix: r.Prefix}, payload.Route.Compare)
		}
		o.networks = append(o.networks, r.Network)
		offers[r.Prefix] = o
	}
	return offers
}

// resolveNetworks returns the subnets of some networks. A gateway routes replies only to the mesh's range, so subnets
// outside it do not count.
func (pl *planner) resolveNetworks(networks []string) (subnets []netip.Prefix) {
	for _, name := range networks {
		subnets = append(subnets, subnetsOf(pl.Subnets.ByName, name)...)
	}
	return slices.DeleteFunc(subnets, func(s netip.Prefix) bool { return !prefixes.Contains(pl.Range, s) })
}

// subnetsOf returns the subnets of a network that is given by its name or its subnet.
func subnetsOf(all directory.Networks, network string) []netip.Prefix {
	if subnet, err := netip.ParsePrefix(network); err == nil {
		return []netip.Prefix{subnet.Masked()}
	}
	return all.Subnets(network)
}

// newRoute returns a route with its gateways, and the networks that they advertise it for. For a route of this host,
// only its own networks count.
func (pl *planner) newRoute(prefix netip.Prefix) route {
	r := route{Prefix: prefix, isOwn: slices.Contains(pl.ownPrefixes, prefix)}
	for _, o := range pl.offers[prefix] {
		r.Gateways = append(r.Gateways, o.Name)
		if !r.isOwn || o.ID == pl.Self {
			r.Networks = slices.Concat(r.Networks, o.networks, o.inheritedNetworks)
		}
	}

	slices.Sort(r.Gateways)
	slices.Sort(r.Networks)
	r.Networks = slices.Compact(r.Networks)
	return r
}

// completeOwnRoute sets the state of a route that this host advertises. The host keeps forwarding even while the prefix
// seems unreachable.
func (pl *planner) completeOwnRoute(r *route) {
	offers := pl.offers[r.Prefix]
	o := offers[slices.IndexFunc(offers, func(o offer) bool { return o.ID == pl.Self })]
	pl.useOffer(r, o)
	r.State = report.RouteAdvertised

	exists := func(network string) bool { return len(pl.resolveNetworks([]string{network})) > 0 }
	missingNetworks := slices.DeleteFunc(slices.Clone(o.networks), exists)
	switch {
	case o.lacksRoute:
		r.State, r.Reason = report.RouteDown, "this host has no route to it, or the interface has no carrier"
	case o.Standby[r.Prefix] != "":
		r.Reason = o.Standby[r.Prefix] + ", so other gateways are preferred"
	case len(missingNetworks) > 0:
		r.Reason = "the mesh's range has no network " + strings.Join(missingNetworks, ", ") + " at present"
	}
}

// chooseGateway picks one of the hosts that offer to forward r's prefix, and sets r's state and subnets to match. It
// returns the zero ID if none can forward at present.
//
// An offer names the mesh subnets that may use it. Those of the other offers get the route too, although nothing serves
// them now. Their containers' packets are then rejected, instead of following the default route.
func (pl *planner) chooseGateway(r *route) peer.ID {
	var usable []offer
	var problems []string // with the other offers
	var offeredSubnets []netip.Prefix
	for _, o := range pl.offers[r.Prefix] {
		if o.declined { // a default route that this host has not agreed to use
			continue
		}
		offeredSubnets = append(offeredSubnets, o.subnets...)

		switch _, hasTunnel := pl.MTUs[o.ID]; {
		case !hasTunnel || !o.Up:
			problems = append(problems, o.Name+" is unreachable")
		case o.lacksRoute:
			problems = append(problems, o.Name+" has no route to it")
		default:
			usable = append(usable, o)
		}
	}

	if len(usable) == 0 {
		slices.Sort(problems)
		r.State, r.Reason = report.RouteDown, "no gateway is up: "+strings.Join(problems, ", ")
		r.routedSubnets = prefixes.Sorted(offeredSubnets)
		return peer.ID{}
	}

	// Among equals, MaxFunc takes the first, whose gateway has the lowest ID.
	best := slices.MaxFunc(usable, func(a, b offer) int {
		return slices.Compare(pl.rankOffer(a, r.Prefix), pl.rankOffer(b, r.Prefix))
	})
	pl.useOffer(r, best)

	// Tell the operator if subnets of this host are left with a route that the chosen gateway does not serve.
	isServed := func(s netip.Prefix) bool { return slices.Contains(best.subnets, s) }
	unserved := slices.DeleteFunc(prefixes.Sorted(offeredSubnets), isServed)
	r.State, r.routedSubnets = report.RouteAccepted, slices.Concat(best.subnets, unserved)
	if missed := prefixes.Common(unserved, pl.Local); len(missed) > 0 {
		r.Reason = fmt.Sprintf("a prefix has one gateway, and %s does not serve %s", best.Name, joinPrefixes(missed))
	}
	return best.ID
}

// rankOffer returns the merits of an offer for a prefix, the most important first. In each, higher is better.
func (pl *planner) rankOffer(o offer, prefix netip.Prefix) []int {
	_, isStandby := o.Standby[prefix]
	return []int{
		bools.Int(!isStandby),                     // a standby has asked that other gateways be preferred
		len(prefixes.Common(o.subnets, pl.Local)), // how many of this host's subnets it serves
		bools.Int(o.ID == pl.Current[prefix]),     // it is in use, and a change would end all connections
		bools.Int(!o.RouterDown),                  // without its router, it forwards but cannot follow changes
	}
}

// useOffer makes an offer the one that carries a route's traffic.
//
// A packet shows only an address, and the default subnet contains all others. So an address counts as a member of the
// most specific subnet that contains it.
func (pl *planner) useOffer(r *route, o offer) {
	r.Gateway, r.offeredNetworks, r.inheritedNetworks = o.Name, o.networks, o.inheritedNetworks
	r.servedSubnets, r.routedSubnets = o.subnets, o.subnets
	for _, subnet := range o.subnets {
		// Releases up to 0.7.0 accepted networks with subnets that cannot be routed, such as loopback.
		if host.CheckRoute(subnet) != nil {
			continue
		}
		if _, known := pl.membersBySubnet[subnet]; !known {
			notInside := func(s netip.Prefix) bool { return s.Bits() <= subnet.Bits() }
			narrower := slices.DeleteFunc(slices.Clone(pl.knownSubnets), notInside)
			pl.membersBySubnet[subnet] = prefixes.Subtract(subnet, narrower)
		}
		r.sources = append(r.sources, pl.membersBySubnet[subnet]...)
	}

	for _, addrs := range pl.Clients {
		r.admitClient(addrs)
	}
	r.sources = prefixes.Sorted(r.sources)
}

// admitClient lets a WireGuard client use the route from all of its addresses if one of them may. A WireGuard
// configuration has no source address per route, so wg-quick always sends from the first. The other addresses are
// translated to the admitted one, which the gateway knows.
func (r *route) admitClient(addrs []netip.Prefix) {
	admitted := func(a netip.Prefix) bool { return prefixes.AnyContains(r.sources, a.Addr()) }
	i := slices.IndexFunc(addrs, admitted)
	for _, a := range addrs {
		if i >= 0 && !admitted(a) {
			r.sources = append(r.sources, prefixes.Host(a.Addr()))
			r.aliases = append(r.aliases, host.SourceNAT{From: a.Addr(), To: addrs[i].Addr()})
		}
	}
}

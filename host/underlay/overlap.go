package underlay

import (
	"cmp"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/rtnl"
	"weft/internal/prefixes"
)

// Overlap is a network that this host has a route to or an address in, and that overlaps a given range.
type Overlap struct {
	Route netip.Prefix
	Dev   string // its interface; empty: none, the route refuses
	// Table is the routing table, or 0 for the main table. A policy rule gives it precedence over the main table,
	// and thus over weft's routes there.
	Table int
}

// Overlaps returns the host's other networks that overlap the IPv4 prefix p. It omits default routes in any table,
// and networks contained in another one on the same interface.
func Overlaps(p netip.Prefix) ([]Overlap, error) {
	n, err := Read()
	if err != nil {
		return nil, err
	}
	return outermost(n.Overlaps(p), p), nil
}

// Network is a prefix that this host has a route to or an address in.
type Network struct {
	Prefix  netip.Prefix
	Dev     string // its interface; empty: none, the route refuses
	NextHop bool   // the route leads through a router, so it does not put the host into the network
	Docker  bool   // Dev is one of Docker's bridges
}

// Networks returns all of the host's other IPv4 networks but the default routes. Unlike Overlaps, it includes nested
// ones, each after those that contain it.
func Networks() ([]Network, error) {
	n, err := Read()
	if err != nil {
		return nil, err
	}
	var all []Network
	for _, o := range n.Overlaps(netip.PrefixFrom(netip.IPv4Unspecified(), 0)) {
		all = append(all, Network{o.Route, o.Dev, n.nextHop[o], linkname.IsDockerBridge(o.Dev)})
	}
	slices.SortStableFunc(all, func(a, b Network) int { return a.Prefix.Compare(b.Prefix) })
	return all, nil
}

// Overlaps returns all networks that overlap p, nested ones too, except default routes.
func (s *Snapshot) Overlaps(p netip.Prefix) []Overlap {
	var found []Overlap
	for _, o := range s.mainRoutes {
		if o.Route.Overlaps(p) {
			found = append(found, o)
		}
	}

	// A route in another table counts only if a policy rule leads there, so the kernel is asked which route it would
	// use.
	for _, dst := range s.otherTableDsts {
		if o, used := s.policyRoute(dst, p); used {
			found = append(found, o)
		}
	}

	// A rule's destination counts too, because the rule may send it to a default route in another table.
	for _, dst := range s.ruleDsts {
		if o, used := s.policyRoute(dst, p); used {
			if dst.Bits() > o.Route.Bits() {
				// The rule selects only this part of the route's destinations.
				o.Route = dst
			}
			found = append(found, o)
		}
	}

	return slices.DeleteFunc(found, func(o Overlap) bool { return isDefaultRoute(o.Route) })
}

// Snapshot is what a host reaches by IPv4 without weft.
type Snapshot struct {
	linkName       func(index int) string // of an interface
	mainRoutes     []Overlap              // routes of the main table, and own addresses
	otherTableDsts []netip.Prefix         // destinations of the routes in other tables
	ruleDsts       []netip.Prefix         // destinations of policy rules
	nextHop        map[Overlap]bool       // for each network, whether all of its routes lead through a router
}

// Read takes a Snapshot of the host's IPv4 routes and policy rules, without weft's own routes. The Snapshot later tells
// whether an address range would collide with a network of the host, such as its LAN or a VPN.
func Read() (*Snapshot, error) {
	snapshot := &Snapshot{linkName: rtnl.LinkNames(rtnl.Host), nextHop: map[Overlap]bool{}}
	type route struct {
		network    Overlap
		hasNextHop bool
	}
	routes, err := collectRoutes(netlink.FAMILY_V4, func(r netlink.Route) (route, bool) {
		switch r.Type {
		case unix.RTN_UNICAST, unix.RTN_LOCAL, unix.RTN_UNREACHABLE, unix.RTN_BLACKHOLE, unix.RTN_PROHIBIT:
		default:
			return route{}, false // broadcast addresses, and throw routes, which return to the rules
		}

		// Any network may turn out to overlap, so each is stored as an Overlap: the route's destination, interface and
		// table. Table 0 stands for the main and the local one.
		network := snapshot.toOverlap(r)
		// weft's own routes, and those on its interfaces, are left out.
		return route{network, hasNextHop(r)}, r.Protocol != rtnl.Protocol && !linkname.IsOwn(network.Dev)
	})
	if err != nil {
		return nil, err
	}

	for _, r := range routes {
		network := r.network
		// nextHop is true for a network if all routes to it have a next hop. One directly connected route makes it
		// false for good, because the host is then in that network.
		allHaveNextHop, seen := snapshot.nextHop[network]
		snapshot.nextHop[network] = (allHaveNextHop || !seen) && r.hasNextHop
		// A route in another table applies only if a policy rule leads there, which Overlaps asks the kernel later. So
		// only its destination is kept.
		if network.Table == 0 {
			snapshot.mainRoutes = append(snapshot.mainRoutes, network)
		} else {
			snapshot.otherTableDsts = append(snapshot.otherTableDsts, network.Route)
		}
	}

	rules, err := rtnl.ListRules(netlink.FAMILY_V4)
	if err != nil {
		return nil, err
	}
	for _, r := range rules {
		// Keep the destinations that rules send to other tables. A rule such as "to 10.32.0.0/12 lookup main" does the
		// opposite: it exempts that subnet from a VPN. With "not" (Invert), it is no such exemption.
		exempts := r.Table == unix.RT_TABLE_MAIN && !r.Invert
		if r.Dst != nil && !exempts {
			snapshot.ruleDsts = append(snapshot.ruleDsts, rtnl.PrefixOf(r.Dst))
		}
	}
	return snapshot, nil
}

// toOverlap describes a route. The local table, which has the host's own addresses, counts as the main one.
func (s *Snapshot) toOverlap(r netlink.Route) Overlap {
	o := Overlap{Route: rtnl.PrefixOf(r.Dst), Dev: s.linkName(r.LinkIndex), Table: r.Table}
	if !o.Route.IsValid() {
		o.Route = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	if len(r.MultiPath) > 0 {
		o.Dev = s.linkName(r.MultiPath[0].LinkIndex)
	}
	if r.Table == unix.RT_TABLE_MAIN || r.Table == unix.RT_TABLE_LOCAL {
		o.Table = 0
	}
	return o
}

// policyRoute reports whether addresses in both p and q are routed by a table other than the main one, and by which
// route. It queries the kernel instead of evaluating the policy rules.
func (s *Snapshot) policyRoute(q, p netip.Prefix) (Overlap, bool) {
	if !q.Overlaps(p) {
		return Overlap{}, false
	}

	// Two prefixes that overlap are nested, so their intersection is the longer one. One of its addresses stands for
	// all.
	both := p
	if q.Bits() > p.Bits() {
		both = q
	}
	last := prefixes.Last(both).AsSlice()
	used, err := netlink.RouteGetWithOptions(last, &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(used) != 1 {
		return Overlap{}, false
	}

	o := s.toOverlap(used[0])
	return o, o.Table != 0 && !linkname.IsOwn(o.Dev)
}

// outermost sorts overlaps, and drops each network that lies in another of the same interface and table, such as this
// host's address in its LAN. A network inside p is kept even if another one contains all of p.
func outermost(overlaps []Overlap, p netip.Prefix) []Overlap {
	slices.SortFunc(overlaps, func(a, b Overlap) int {
		return cmp.Or(cmp.Compare(a.Table, b.Table), cmp.Compare(a.Dev, b.Dev), a.Route.Compare(b.Route))
	})

	inside := func(o Overlap) bool { return o.Route.Bits() > p.Bits() }
	var out []Overlap
	for _, o := range overlaps {
		if !slices.ContainsFunc(out, func(w Overlap) bool {
			return w.Dev == o.Dev && w.Table == o.Table && w.Route.Overlaps(o.Route) && inside(w) == inside(o)
		}) {
			out = append(out, o)
		}
	}
	return out
}

// OwnNetworks returns the parts of the covered prefixes that overlap the host's other networks. Non-mesh traffic
// is still routed there.
func OwnNetworks(covered []netip.Prefix) ([]netip.Prefix, error) {
	n, err := Read()
	if err != nil {
		return nil, err
	}

	var own []netip.Prefix
	for _, p := range covered {
		for _, o := range n.Overlaps(p) {
			switch {
			// The network is at least as specific as weft's route for p, so that route does not override it.
			case o.Route.Bits() >= p.Bits():
				own = append(own, o.Route)
			case o.Table != 0: // weft's route is more specific, but its table is consulted later
				own = append(own, p)
			}
		}
	}
	return own, nil
}

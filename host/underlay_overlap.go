package host

import (
	"cmp"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/rtnl"
)

// Overlap is a network that this host has a route to or an address in, and that overlaps a given range.
type Overlap struct {
	Route netip.Prefix
	Dev   string // its interface; empty: none, the route refuses
	// Table is the routing table, or 0 for the main table. A policy rule gives it precedence over the main table,
	// and thus over weft's routes there.
	Table int
}

// isDefaultRoute reports whether p is a default route or part of one, such as a VPN's 0.0.0.0/1 and 128.0.0.0/1. No
// private network is larger than 10.0.0.0/8.
func isDefaultRoute(p netip.Prefix) bool { return p.Bits() < 8 }

// Overlaps returns the host's other networks that overlap the IPv4 prefix p. It omits default routes in any table,
// and networks contained in another one on the same interface.
func (h *Host) Overlaps(p netip.Prefix) ([]Overlap, error) {
	n, err := readNetworks()
	if err != nil {
		return nil, err
	}
	return outermost(n.overlaps(p), p), nil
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
func (h *Host) Networks() ([]Network, error) {
	n, err := readNetworks()
	if err != nil {
		return nil, err
	}
	var all []Network
	for _, o := range n.overlaps(netip.PrefixFrom(netip.IPv4Unspecified(), 0)) {
		all = append(all, Network{o.Route, o.Dev, n.nextHop[o], linkname.IsDockerBridge(o.Dev)})
	}
	slices.SortStableFunc(all, func(a, b Network) int { return a.Prefix.Compare(b.Prefix) })
	return all, nil
}

func (n *hostNetworks) overlaps(p netip.Prefix) []Overlap {
	var found []Overlap
	for _, o := range n.main {
		if o.Route.Overlaps(p) {
			found = append(found, o)
		}
	}
	for _, q := range n.tables {
		if o, used := n.asked(q, p); used {
			found = append(found, o)
		}
	}
	for _, q := range n.rules {
		if o, used := n.asked(q, p); used {
			if q.Bits() > o.Route.Bits() {
				o.Route = q // only that part of what the route leads to
			}
			found = append(found, o)
		}
	}
	return slices.DeleteFunc(found, func(o Overlap) bool { return isDefaultRoute(o.Route) })
}

// Reaches reports whether the host has a route to a, other than weft's own.
func (h *Host) Reaches(a netip.Addr) bool {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return false
	}
	l, err := netlink.LinkByIndex(routes[0].LinkIndex)
	return err == nil && !linkname.IsOwn(l.Attrs().Name)
}

// hostNetworks is what a host reaches by IPv4 without weft.
type hostNetworks struct {
	name    func(index int) string // of an interface
	main    []Overlap              // routes of the main table, and own addresses
	tables  []netip.Prefix         // destinations of the routes of other tables
	rules   []netip.Prefix         // and of policy rules
	nextHop map[Overlap]bool       // whether all such routes lead through a router
}

func readNetworks() (*hostNetworks, error) {
	n := &hostNetworks{name: rtnl.LinkNames(rtnl.Host), nextHop: map[Overlap]bool{}}
	routes, err := rtnl.Dump(func() ([]netlink.Route, error) {
		return netlink.RouteListFiltered(netlink.FAMILY_V4,
			&netlink.Route{Table: unix.RT_TABLE_UNSPEC}, netlink.RT_FILTER_TABLE)
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	for _, r := range routes {
		o := n.overlap(r)
		switch r.Type {
		case unix.RTN_UNICAST, unix.RTN_LOCAL, unix.RTN_UNREACHABLE, unix.RTN_BLACKHOLE, unix.RTN_PROHIBIT:
		default:
			continue // broadcast addresses, and what sends back to the rules
		}
		if r.Protocol == routeProtocol || linkname.IsOwn(o.Dev) {
			continue
		}
		others, seen := n.nextHop[o]
		n.nextHop[o] = (others || !seen) && (r.Gw != nil || r.Via != nil || len(r.MultiPath) > 0)
		if o.Table == 0 {
			n.main = append(n.main, o)
		} else {
			n.tables = append(n.tables, o.Route)
		}
	}
	rules, err := rtnl.ListRules(netlink.FAMILY_V4)
	if err != nil {
		return nil, err
	}
	for _, r := range rules {
		if r.Dst != nil {
			n.rules = append(n.rules, rtnl.PrefixOf(r.Dst))
		}
	}
	return n, nil
}

func (n *hostNetworks) overlap(r netlink.Route) Overlap {
	o := Overlap{Route: rtnl.PrefixOf(r.Dst), Dev: n.name(r.LinkIndex), Table: r.Table}
	if !o.Route.IsValid() {
		o.Route = netip.PrefixFrom(netip.IPv4Unspecified(), 0)
	}
	if len(r.MultiPath) > 0 {
		o.Dev = n.name(r.MultiPath[0].LinkIndex)
	}
	if r.Table == unix.RT_TABLE_MAIN || r.Table == unix.RT_TABLE_LOCAL {
		o.Table = 0
	}
	return o
}

// asked reports whether addresses in both p and q are routed by a table other than the main one, and by which
// route. It queries the kernel instead of evaluating the policy rules.
func (n *hostNetworks) asked(q, p netip.Prefix) (Overlap, bool) {
	if !q.Overlaps(p) {
		return Overlap{}, false
	}
	both := p
	if q.Bits() > p.Bits() {
		both = q
	}
	_, last := bounds(both)
	used, err := netlink.RouteGetWithOptions(last, &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(used) != 1 {
		return Overlap{}, false
	}
	o := n.overlap(used[0])
	return o, o.Table != 0 && !linkname.IsOwn(o.Dev)
}

// outermost sorts, and drops what lies in another network of the same interface and table, such as
// this host's address in its network. A network inside p stays beside one that holds all of p.
func outermost(os []Overlap, p netip.Prefix) []Overlap {
	slices.SortFunc(os, func(a, b Overlap) int {
		return cmp.Or(cmp.Compare(a.Table, b.Table), cmp.Compare(a.Dev, b.Dev), a.Route.Compare(b.Route))
	})
	inside := func(o Overlap) bool { return o.Route.Bits() > p.Bits() }
	var out []Overlap
	for _, o := range os {
		if !slices.ContainsFunc(out, func(w Overlap) bool {
			return w.Dev == o.Dev && w.Table == o.Table && w.Route.Overlaps(o.Route) && inside(w) == inside(o)
		}) {
			out = append(out, o)
		}
	}
	return out
}

// ownNetworks returns the parts of the covered prefixes that overlap the host's other networks. Non-mesh traffic
// is still routed there.
func ownNetworks(covered []netip.Prefix) ([]netip.Prefix, error) {
	n, err := readNetworks()
	if err != nil {
		return nil, err
	}
	var own []netip.Prefix
	for _, p := range covered {
		for _, o := range n.overlaps(p) {
			switch {
			case o.Route.Bits() >= p.Bits():
				own = append(own, o.Route)
			case o.Table != 0: // weft's route is narrower, and asked later
				own = append(own, p)
			}
		}
	}
	return own, nil
}

// FreeRange returns a private range that overlaps none of the host's networks, with the given prefix length if
// possible.
func (h *Host) FreeRange(bits int) (free netip.Prefix, found bool, err error) {
	n, err := readNetworks()
	if err != nil {
		return netip.Prefix{}, false, err
	}
	taken := slices.Concat(n.tables, n.rules)
	for _, o := range n.main {
		taken = append(taken, o.Route)
	}
	free, found = freeRange(taken, bits)
	return free, found, nil
}

// freeSpaces are the candidates for FreeRange. Even a smaller range from the first row is preferred to the second
// row, which is carrier-grade NAT space for hosts whose VPN claims all private networks. Clouds and container
// runtimes allocate from the low end of 10.0.0.0/8, and Docker from the next two networks.
var freeSpaces = [][]netip.Prefix{
	{netip.MustParsePrefix("10.64.0.0/10"), netip.MustParsePrefix("10.128.0.0/9"),
		netip.MustParsePrefix("172.16.0.0/12"), netip.MustParsePrefix("192.168.0.0/16")},
	{netip.MustParsePrefix("100.64.0.0/10")},
}

func freeRange(taken []netip.Prefix, bits int) (netip.Prefix, bool) {
	taken = slices.DeleteFunc(slices.Clone(taken), isDefaultRoute)
	const smallest = 20 // that a mesh is told to live in, unless it asked for less
	for _, spaces := range freeSpaces {
		for bits, last := bits, max(bits, smallest); bits <= last; bits++ {
			for _, space := range spaces {
				first := netip.PrefixFrom(space.Addr(), bits)
				for p := first; bits >= space.Bits() && space.Contains(p.Addr()); p = after(p) {
					if !slices.ContainsFunc(taken, p.Overlaps) {
						return p, true
					}
				}
			}
		}
	}
	return netip.Prefix{}, false
}

// after is the next prefix of the same length.
func after(p netip.Prefix) netip.Prefix {
	_, last := bounds(p)
	return netip.PrefixFrom(addrOf(last).Next(), p.Bits())
}

package underlay

import (
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
	"weft/internal/prefixes"
	"weft/internal/shell"
)

// weft's route to the mesh is in the main table, and is more specific than a default route. It therefore captures the
// host's traffic to each address of the range, unless a bypass keeps that address outside: a route to it alone.

// MeshWouldShadow reports whether the host reaches an IPv4 address through a default route that the mesh's
// would override.
func MeshWouldShadow(a netip.Addr) bool { return captures(netip.Addr{}, a) }

// captures is [MeshWouldShadow] for packets from one address, which may be invalid.
func captures(from, to netip.Addr) bool {
	r, found := fibRoute(from, to)
	return found && yieldsToMesh(r)
}

// fibRoute returns the table entry that the host's own packets take. from may be invalid. There is none if from is not
// an address of the host.
func fibRoute(from, to netip.Addr) (r netlink.Route, found bool) {
	routes, err := netlink.RouteGetWithOptions(to.AsSlice(),
		&netlink.RouteGetOptions{FIBMatch: true, SrcAddr: from.AsSlice()})
	if err != nil || len(routes) == 0 {
		return r, false
	}
	r = routes[0]
	if len(r.MultiPath) > 0 {
		r.LinkIndex, r.Gw, r.Flags = r.MultiPath[0].LinkIndex, r.MultiPath[0].Gw, r.MultiPath[0].Flags
	}
	return r, r.Type == unix.RTN_UNICAST
}

// yieldsToMesh reports whether route is a default route, and the kernel consults the main table no later than the
// route's own. That is so for wg-quick's table, but not for that of a Tailscale exit node.
func yieldsToMesh(route netlink.Route) bool {
	if !isDefaultRoute(rtnl.PrefixOf(route.Dst)) {
		return false
	}
	if route.Table == unix.RT_TABLE_MAIN {
		return true
	}

	// The rules are listed in the order in which the kernel tries them. Look for a rule that sends all packets to the
	// main table, before the first rule for the route's own table.
	// If the rules cannot be read, the route is assumed not to yield.
	rules, _ := rtnl.ListRules(netlink.FAMILY_V4)
	for _, rule := range rules {
		forAll := rule.Src == nil && rule.Dst == nil && rule.Mark == 0 && rule.IifName == "" && rule.OifName == ""
		if rule.Table == unix.RT_TABLE_MAIN && forAll {
			return true
		}
		if rule.Table == route.Table {
			break
		}
	}
	return false
}

// Bypasses returns the destinations of the main table's routes to a single address that lead through a router, or
// through a tunnel that has a default route.
func Bypasses() (addrs []netip.Addr, err error) {
	routes, err := listRoutes(netlink.FAMILY_V4, func(r netlink.Route) bool {
		dst := rtnl.PrefixOf(r.Dst)
		return isDefaultRoute(dst) || (dst.IsSingleIP() && r.Type == unix.RTN_UNICAST)
	})
	for _, r := range routes {
		dst := rtnl.PrefixOf(r.Dst)
		if !dst.IsSingleIP() || r.Table != unix.RT_TABLE_MAIN || r.Type != unix.RTN_UNICAST {
			continue
		}

		// A route through a VPN's interface often has no next hop. It is then a bypass only if the VPN also has a
		// default route.
		isDefaultTunnel := func(d netlink.Route) bool {
			return d.LinkIndex == r.LinkIndex && !hasNextHop(d) && isDefaultRoute(rtnl.PrefixOf(d.Dst))
		}
		if hasNextHop(r) || slices.ContainsFunc(routes, isDefaultTunnel) {
			addrs = append(addrs, dst.Addr())
		}
	}
	return addrs, err
}

// BypassCommand returns the "ip route add" command for a bypass: a route to addr alone, which keeps it outside the mesh
// although it lies in meshRange. The bypass copies the route that addr would take without weft. If weft's route covers
// addr already, the addresses just before and after the range show which route that is.
func BypassCommand(addr netip.Addr, meshRange netip.Prefix) string {
	for _, to := range []netip.Addr{addr, meshRange.Addr().Prev(), prefixes.Last(meshRange).Next()} {
		// Copy the first route that is not weft's own and would also match addr. A next hop of another address family
		// (Via) cannot be written this way.
		r, found := fibRoute(netip.Addr{}, to)
		dst := rtnl.PrefixOf(r.Dst)
		matchesAddr := dst.Bits() <= 0 || dst.Contains(addr)
		if !found || !matchesAddr || r.Protocol == rtnl.Protocol || r.Via != nil {
			continue
		}

		command := fmt.Sprintf("ip route add %v", addr)
		if r.Gw != nil {
			command += fmt.Sprintf(" via %v", r.Gw)
		}
		command += " dev " + shell.Quote(rtnl.LinkNames(rtnl.Host)(r.LinkIndex))
		if r.Flags&unix.RTNH_F_ONLINK != 0 {
			command += " onlink"
		}
		return command
	}

	// No route could be copied, so the operator has to fill in the gateway.
	return fmt.Sprintf("ip route add %v via GATEWAY", addr)
}

package host

import (
	"net/netip"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
)

// ViaDefaultRoute reports whether packets to an address take a default route, in any table. It is false if the address
// has a route of its own, or none.
func ViaDefaultRoute(a netip.Addr) bool {
	routes, err := netlink.RouteGetWithOptions(a.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(routes) == 0 {
		return false
	}
	return isDefaultRoute(rtnl.PrefixOf(routes[0].Dst))
}

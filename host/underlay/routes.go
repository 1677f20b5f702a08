package underlay

import (
	"errors"
	"fmt"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/rtnl"
)

// DefaultGateway returns the IPv4 default gateway and this host's source address towards it. Both are invalid if
// there is no gateway.
func DefaultGateway() (own, gateway netip.Addr) {
	routes, err := defaultRoutes(netlink.FAMILY_V4)
	if err != nil {
		return netip.Addr{}, netip.Addr{}
	}

	// The kernel uses the default route with the lowest metric. best.Table is 0 until the first one has been seen.
	var best netlink.Route
	for _, r := range routes {
		if best.Table == 0 || r.Priority < best.Priority {
			best = r
		}
	}
	gateway, ok := netip.AddrFromSlice(best.Gw)
	if !ok {
		return netip.Addr{}, netip.Addr{}
	}

	// A route need not name a source address, so ask the kernel which one it would choose.
	to, err := netlink.RouteGet(best.Gw)
	if err != nil || len(to) == 0 {
		return netip.Addr{}, netip.Addr{}
	}
	own, _ = netip.AddrFromSlice(to[0].Src)
	return own.Unmap(), gateway.Unmap()
}

// ViaDefaultRoute reports whether packets to an address take a default route, in any table. It is false if the address
// has a route of its own, or none.
func ViaDefaultRoute(a netip.Addr) bool {
	routes, err := netlink.RouteGetWithOptions(a.AsSlice(), &netlink.RouteGetOptions{FIBMatch: true})
	if err != nil || len(routes) == 0 {
		return false
	}
	return isDefaultRoute(rtnl.PrefixOf(routes[0].Dst))
}

// Reaches reports whether the host has a route to a, other than weft's own.
func Reaches(a netip.Addr) bool {
	l := LinkTowards(a)
	return l != nil && !linkname.IsOwn(l.Attrs().Name)
}

// LinkTowards returns the interface of the host's route to an address, or nil.
func LinkTowards(a netip.Addr) netlink.Link {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return nil
	}
	l, _ := netlink.LinkByIndex(routes[0].LinkIndex) // nil if it has just been deleted
	return l
}

// isDefaultRoute reports whether p is a default route or part of one, such as a VPN's 0.0.0.0/1 and 128.0.0.0/1. No
// private network is larger than 10.0.0.0/8.
func isDefaultRoute(p netip.Prefix) bool { return p.Bits() < 8 }

// defaultLinks are the interfaces of default routes.
func defaultLinks() ([]int, error) {
	var out []int
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := defaultRoutes(family)
		if err != nil {
			return nil, err
		}

		for _, r := range routes {
			if r.LinkIndex != 0 {
				out = append(out, r.LinkIndex)
			}
			for _, hop := range r.MultiPath {
				out = append(out, hop.LinkIndex)
			}
		}
	}
	return out, nil
}

// defaultRoutes lists the default routes in the main table of one family; a kernel without IPv6 has none.
func defaultRoutes(family int) ([]netlink.Route, error) {
	routes, err := listRoutes(family, func(r netlink.Route) bool {
		return r.Table == unix.RT_TABLE_MAIN && rtnl.PrefixOf(r.Dst).Bits() <= 0
	})
	if family == netlink.FAMILY_V6 && errors.Is(err, unix.EOPNOTSUPP) {
		return nil, nil
	}
	return routes, err
}

// listRoutes lists the routes of all tables that are wanted.
func listRoutes(family int, wanted func(netlink.Route) bool) ([]netlink.Route, error) {
	return collectRoutes(family, func(r netlink.Route) (netlink.Route, bool) { return r, wanted(r) })
}

// collectRoutes returns what pick takes from the routes of all tables. It holds one route at a time, because a host
// that speaks BGP may have very many, and each takes hundreds of bytes.
func collectRoutes[T any](family int, pick func(netlink.Route) (T, bool)) ([]T, error) {
	all, err := rtnl.Dump(func() (picked []T, err error) {
		anyTable := &netlink.Route{Table: unix.RT_TABLE_UNSPEC}
		err = netlink.RouteListFilteredIter(family, anyTable, netlink.RT_FILTER_TABLE, func(r netlink.Route) bool {
			if v, ok := pick(r); ok {
				picked = append(picked, v)
			}
			return true
		})
		return picked, err
	})
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return all, nil
}

func hasNextHop(r netlink.Route) bool { return r.Gw != nil || r.Via != nil || len(r.MultiPath) > 0 }

package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// discoveryGroups are the multicast groups of mDNS and SSDP.
var discoveryGroups = []netip.Prefix{
	netip.MustParsePrefix("224.0.0.251/32"),
	netip.MustParsePrefix("239.255.255.250/32"),
}

// discoveryRoutes returns the routes for InterfaceConfig.LANDiscovery. Other groups stay in the mesh, because a cluster
// may rely on that, and on its encryption.
func (c InterfaceConfig) discoveryRoutes(ns *netns.Sandbox) (routes []route, err error) {
	if !c.Multicast || !c.LANDiscovery {
		return nil, nil
	}
	dev, err := lanInterface(ns)
	if dev == "" {
		return nil, err
	}

	for _, group := range discoveryGroups {
		// With this metric, a route that the container adds for the group takes precedence.
		routes = append(routes, route{dst: group, dev: dev, linkScope: true, metric: defaultRouteMetric})
	}
	return routes, nil
}

// lanInterface returns the interface of a container's default route if that is macvlan or ipvlan, or else "".
func lanInterface(ns *netns.Sandbox) (string, error) {
	routes, err := rtnl.ListRoutes(ns.NL, netlink.FAMILY_V4)
	if err != nil {
		return "", fmt.Errorf("list routes: %w", err)
	}

	// Find the default route that is in use: the kernel lists the lowest metric first. One without an interface is
	// unreachable, or has several next hops.
	i := slices.IndexFunc(routes, func(r netlink.Route) bool { return rtnl.PrefixOf(r.Dst).Bits() <= 0 })
	if i < 0 || routes[i].LinkIndex == 0 {
		return "", nil
	}

	link, err := ns.NL.LinkByIndex(routes[i].LinkIndex)
	if _, gone := errors.AsType[netlink.LinkNotFoundError](err); gone {
		return "", nil
	}
	if err != nil {
		return "", fmt.Errorf("look up the interface of the default route: %w", err)
	}
	if link.Type() != "macvlan" && link.Type() != "ipvlan" {
		return "", nil
	}
	return link.Attrs().Name, nil
}

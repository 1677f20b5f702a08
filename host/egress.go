package host

import (
	"net/netip"

	"github.com/vishvananda/netlink"
)

// TunnelOverhead is WireGuard's overhead over IPv6 (40 + 8 + 32 bytes). An MTU that allows for it holds for both
// address families.
const TunnelOverhead = 80

// RouteTo returns the interface through which this host sends to an address, and the tunnel MTU that this route allows.
// The MTU is 0 if there is no route, or if it leads to this host itself or into the mesh. Unlike [Host.UnderlayMTUs],
// RouteTo has no cache and never waits for [Host.Set].
func RouteTo(a netip.Addr) (iface string, mtu int) {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return "", 0
	}
	l, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "", 0
	}
	mtu = egress{routes[0].LinkIndex, routes[0].MTU}.mtuOf(map[egress]int{})
	return l.Attrs().Name, max(mtu-TunnelOverhead, 0)
}

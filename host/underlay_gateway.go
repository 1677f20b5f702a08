package host

import (
	"net/netip"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
)

// Gateway returns the IPv4 default gateway and this host's source address towards it. Both are invalid if there is
// no gateway.
func (h *Host) Gateway() (own, gateway netip.Addr) {
	routes, err := mainRoutes(netlink.FAMILY_V4)
	var egress netlink.Route
	for _, r := range routes {
		if rtnl.PrefixOf(r.Dst).Bits() <= 0 && (egress.Table == 0 || r.Priority < egress.Priority) {
			egress = r
		}
	}
	gateway, ok := netip.AddrFromSlice(egress.Gw)
	if err != nil || !ok {
		return netip.Addr{}, netip.Addr{}
	}
	to, err := netlink.RouteGet(egress.Gw)
	if err != nil || len(to) == 0 {
		return netip.Addr{}, netip.Addr{}
	}
	own, _ = netip.AddrFromSlice(to[0].Src)
	return own.Unmap(), gateway.Unmap()
}

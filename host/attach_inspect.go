package host

import (
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// InterfaceState is the actual state of a container's mesh interface.
type InterfaceState struct {
	Name  string         // of the interface; empty: the namespace has none
	Addrs []netip.Prefix // its IPv4 addresses
	MAC   net.HardwareAddr
	Up    bool
	// Misrouted is the first of the given destinations that is routed through another interface, MisroutedVia.
	Misrouted    netip.Addr
	MisroutedVia string
	RoutesPublic bool // its route to PublicSource uses the interface
}

// Inspect reads the mesh interface of a container's network namespace, and checks that the given
// destinations are routed through it. The interface is the peer of the host's veth, whatever its name.
func (h *Host) Inspect(netNS, key string, destinations []netip.Addr) (inside InterfaceState, err error) {
	ns, err := netns.Open(netNS)
	if err != nil {
		return inside, err
	}
	defer ns.Close()

	outer, err := rtnl.FindLink(rtnl.Host, VethName(key))
	if outer == nil || err != nil {
		return inside, err
	}
	links, err := rtnl.Dump(ns.NL.LinkList)
	if err != nil {
		return inside, fmt.Errorf("list interfaces: %w", err)
	}

	// Find the container's end of the pair, and keep all names to report where a stray route leads.
	var inner netlink.Link
	names := map[int]string{}
	for _, l := range links {
		names[l.Attrs().Index] = l.Attrs().Name
		if isPair(outer, l) {
			inner = l
		}
	}
	if inner == nil {
		return inside, nil
	}

	inside.Name, inside.Up = inner.Attrs().Name, inner.Attrs().Flags&net.FlagUp != 0
	inside.MAC = inner.Attrs().HardwareAddr
	if inside.Addrs, err = innerAddrs(outer.Attrs()); err != nil {
		return inside, err
	}

	toPublic, _ := ns.NL.RouteGet(PublicSource.AsSlice()) // fails without a route
	inside.RoutesPublic = len(toPublic) > 0 && toPublic[0].LinkIndex == inner.Attrs().Index

	// Another network of the container, or a VPN in it, may have captured a destination in the mesh.
	for _, a := range destinations {
		routes, err := ns.NL.RouteGet(a.AsSlice())
		if err != nil || len(routes) == 0 {
			continue // ProbeOutbound reports a missing route
		}
		if linkIndex := routes[0].LinkIndex; linkIndex != inner.Attrs().Index {
			inside.Misrouted, inside.MisroutedVia = a, names[linkIndex]
			break
		}
	}
	return inside, nil
}

// NamespaceAddrs returns the IPv4 addresses of all interfaces in a container's network namespace.
func NamespaceAddrs(netNS string) (addrs []netip.Addr, err error) {
	ns, err := netns.Open(netNS)
	if err != nil {
		return nil, err
	}
	defer ns.Close()

	all, err := rtnl.ListAddrs(ns.NL, nil, netlink.FAMILY_V4)
	if err != nil {
		return nil, fmt.Errorf("list the addresses in %s: %w", netNS, err)
	}
	for _, a := range all {
		addrs = append(addrs, rtnl.PrefixOf(a.IPNet).Addr())
	}
	return addrs, nil
}

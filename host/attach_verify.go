package host

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// ErrNoInterface means that a container's veth pair does not exist in its namespace.
var ErrNoInterface = errors.New("the container has no mesh interface")

// VethGone reports whether the veth pair of a container is known not to exist. The kernel deletes it together with
// the container's network namespace.
func VethGone(key string) bool {
	l, err := rtnl.FindLink(rtnl.Host, VethName(key))
	return l == nil && err == nil
}

// Verify returns an error if a container's interface, addresses or routes differ from p. It changes nothing. inner is
// the container's end of the veth pair, and outer the host's.
func (h *Host) Verify(p InterfaceConfig) error {
	ns, err := netns.Open(p.NetNS)
	if err != nil {
		return err
	}
	defer ns.Close()

	outer, inner, err := findPair(ns, p.Key)
	if err != nil {
		return err
	}
	if inner == nil {
		return ErrNoInterface
	}

	bridge, err := rtnl.FindLink(rtnl.Host, Bridge)
	if err != nil {
		return err
	}
	innerAttrs, outerAttrs := inner.Attrs(), outer.Attrs()
	switch {
	case innerAttrs.Name != p.innerName():
		return fmt.Errorf("interface %s was renamed to %s", p.innerName(), innerAttrs.Name)
	case innerAttrs.Flags&outerAttrs.Flags&net.FlagUp == 0:
		return fmt.Errorf("interface %s is down", innerAttrs.Name)
	case bridge == nil || outerAttrs.MasterIndex != bridge.Attrs().Index:
		return fmt.Errorf("interface %s is not connected to the bridge %s", innerAttrs.Name, Bridge)
	case !slices.Equal(innerAttrs.HardwareAddr, p.mac()):
		return fmt.Errorf("interface %s has the MAC address %v instead of %v",
			innerAttrs.Name, innerAttrs.HardwareAddr, p.mac())
	}

	// Additional addresses and routes are no error: only missing ones are.
	addrs, err := innerAddrs(outerAttrs) // finds the container's end through the host's
	if err != nil {
		return err
	}
	for _, a := range p.Addrs {
		if !slices.Contains(addrs, a) {
			return fmt.Errorf("interface %s lacks the address %v", innerAttrs.Name, a)
		}
	}
	if err := verifyContainerIPv6(ns, inner, p); err != nil {
		return err
	}

	routes, err := listRoutes(ns.NL)
	if err != nil {
		return err
	}
	// The nil leaves out the routes to DNS servers, which are not checked.
	for _, r := range p.routes(innerAttrs.Name, nil) {
		// Each subnet also has an on-link route, whose metric is so high that no packet takes it. Only VPN kill
		// switches look at it. It is optional, because releases before 0.9.0 did not add it.
		carriesTraffic := r.metric != unreachableMetric
		if carriesTraffic && !slices.Contains(routes, r) {
			return fmt.Errorf("interface %s lacks the route to %v", innerAttrs.Name, r.dst)
		}
	}
	return nil
}

package host

import (
	"errors"
	"fmt"
	"net"
	"slices"

	"weft/host/internal/netns"
	"weft/host/internal/rtnl"
)

// ErrNoInterface means that a container's veth pair does not exist in its namespace.
var ErrNoInterface = errors.New("the container has no mesh interface")

// VethGone reports whether the veth pair of a container is known not to exist. The kernel deletes it together with
// the container's network namespace.
func VethGone(key string) bool {
	l, err := rtnl.FindLink(rtnl.Host, VethName(key))
	return l == nil && err == nil
}

// Verify returns an error if a container's interface, addresses or routes differ from p. It changes nothing.
func (h *Host) Verify(p Port) error {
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
	in, out := inner.Attrs(), outer.Attrs()
	switch {
	case in.Name != p.innerName():
		return fmt.Errorf("interface %s was renamed to %s", p.innerName(), in.Name)
	case in.Flags&out.Flags&net.FlagUp == 0:
		return fmt.Errorf("interface %s is down", in.Name)
	case bridge == nil || out.MasterIndex != bridge.Attrs().Index:
		return fmt.Errorf("interface %s is not connected to the bridge %s", in.Name, Bridge)
	case !slices.Equal(in.HardwareAddr, p.mac()):
		return fmt.Errorf("interface %s has the MAC address %v instead of %v", in.Name, in.HardwareAddr, p.mac())
	}

	addrs, err := innerAddrs(out)
	if err != nil {
		return err
	}
	for _, a := range p.Addrs {
		if !slices.Contains(addrs, a) {
			return fmt.Errorf("interface %s lacks the address %v", in.Name, a)
		}
	}
	if err := verifyContainerIPv6(ns, inner, p); err != nil {
		return err
	}

	routes, err := listRoutes(ns.NL)
	if err != nil {
		return err
	}
	for _, r := range p.routes(in.Name, nil) {
		// Releases before 0.9.0 add only the routes that carry traffic.
		carriesTraffic := r.metric != unreachableMetric
		if carriesTraffic && !slices.Contains(routes, r) {
			return fmt.Errorf("interface %s lacks the route to %v", in.Name, r.dst)
		}
	}
	return nil
}

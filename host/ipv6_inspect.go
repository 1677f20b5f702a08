package host

import (
	"bytes"
	"fmt"
	"os"
	"slices"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// IPv6Disabled reports whether net.ipv6.conf.all.disable_ipv6 is set in a container's network namespace. Docker
// before 26 sets it itself in containers to which it has given no IPv6 address.
func IPv6Disabled(netNS string) (disabled bool, err error) {
	err = netns.RunInside(netNS, func() error {
		value, err := os.ReadFile(ipv6Conf + "all/disable_ipv6")
		disabled = err == nil && !bytes.HasPrefix(value, []byte("0"))
		return err
	})
	return disabled, err
}

// HasIPv6DefaultRoute reports whether a container can send IPv6 packets to any address.
func HasIPv6DefaultRoute(netNS string) (bool, error) {
	ns, err := netns.Open(netNS)
	if err != nil {
		return false, err
	}
	defer ns.Close()

	routes, err := rtnl.ListRoutes(ns.NL, netlink.FAMILY_V6)
	if err != nil {
		return false, fmt.Errorf("list the IPv6 routes in %s: %w", netNS, err)
	}
	isDefault := func(r netlink.Route) bool { return r.Dst == nil || rtnl.PrefixOf(r.Dst).Bits() == 0 }
	return slices.ContainsFunc(routes, isDefault), nil
}

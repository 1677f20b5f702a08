package host

import (
	"fmt"

	"github.com/vishvananda/netlink"

	"weft/host/internal/rtnl"
)

// IsHairpinBridge reports whether a bridge's ports are in hairpin mode, which Docker enables if it runs with
// userland-proxy=false. It reports false for a bridge that is missing or has no ports.
func (h *Host) IsHairpinBridge(name string) (bool, error) {
	bridge, err := rtnl.FindLink(rtnl.Host, name)
	if bridge == nil {
		return false, err
	}

	links, err := rtnl.Dump(netlink.LinkList)
	if err != nil {
		return false, fmt.Errorf("list interfaces: %w", err)
	}
	for _, l := range links {
		if l.Attrs().MasterIndex != bridge.Attrs().Index {
			continue
		}
		// An error means that the container has just exited.
		if info, err := netlink.LinkGetProtinfo(l); err == nil && info.Hairpin {
			return true, nil
		}
	}
	return false, nil
}

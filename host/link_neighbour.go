package host

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// The host knows each container's MAC, so it uses static entries instead of ARP and MAC learning. A learned ARP
// entry would outlive its container and make the next one with that address unreachable for ten seconds. A bridge
// also expires a MAC after five idle minutes, and then floods its frames.

// neighbours returns the bridge's desired neighbour entries: a MAC for each address.
func (c *Config) neighbours() map[netip.Addr]string {
	want := map[netip.Addr]string{}
	for _, l := range c.Containers {
		addrs := l.Addrs
		if c.linkIPv6Range().IsValid() {
			addrs = slices.Concat(addrs, l.IPv6)
		}
		for _, a := range addrs {
			if _, taken := want[a.Addr()]; !taken {
				want[a.Addr()] = l.mac().String()
			}
		}
	}
	return want
}

// setNeighbours makes the bridge's permanent neighbour entries match the addresses of the local containers.
func setNeighbours(c Config) error {
	bridge, err := rtnl.FindLink(rtnl.Host, Bridge)
	if bridge == nil || err != nil {
		return err // reported by setBridge
	}

	want := c.neighbours()
	have, err := listNeighbours(bridge)
	if err != nil {
		return err
	}

	permanent := map[netip.Addr]string{}
	for _, n := range have {
		if n.State&netlink.NUD_PERMANENT == 0 {
			continue // a learned entry is overwritten if its address is wanted, and otherwise expires
		}
		permanent[addrOf(n.IP).Unmap()] = n.HardwareAddr.String()
	}
	return changeNeighbours(bridge, permanent, want)
}

// dropUnresolvedNeighbours discards the packets that wait on the bridge for a MAC address. Stale rules may have
// admitted them for a container that has left, and the kernel would deliver them to the next one with its address.
func dropUnresolvedNeighbours() error {
	bridge, err := rtnl.FindLink(rtnl.Host, Bridge)
	if bridge == nil || err != nil {
		return err
	}

	have, err := listNeighbours(bridge)
	for _, n := range have {
		if a, ok := netip.AddrFromSlice(n.IP); ok && n.State&netlink.NUD_INCOMPLETE != 0 {
			err = errors.Join(err, dropNeighbour(bridge, a.Unmap()))
		}
	}
	return err
}

func listNeighbours(bridge netlink.Link) ([]netlink.Neigh, error) {
	all, err := rtnl.Dump(func() ([]netlink.Neigh, error) {
		return netlink.NeighList(bridge.Attrs().Index, netlink.FAMILY_ALL)
	})
	if err != nil {
		return nil, fmt.Errorf("list neighbours on %s: %w", bridge.Attrs().Name, err)
	}
	return all, nil
}

// changeNeighbours changes the bridge's permanent entries from before to after, which map addresses to MACs.
func changeNeighbours(bridge netlink.Link, before, after map[netip.Addr]string) error {
	var errs []error
	for a := range before {
		if after[a] == "" {
			errs = append(errs, dropNeighbour(bridge, a))
		}
	}
	for a, mac := range after {
		if before[a] != mac {
			errs = append(errs, setNeighbour(bridge, a, mac))
		}
	}
	return errors.Join(errs...)
}

func setNeighbour(bridge netlink.Link, a netip.Addr, mac string) error {
	n := netlink.Neigh{
		LinkIndex:    bridge.Attrs().Index,
		IP:           a.AsSlice(),
		HardwareAddr: macOf("", mac),
		State:        netlink.NUD_PERMANENT,
	}
	if err := netlink.NeighSet(&n); err != nil {
		return fmt.Errorf("set neighbour %v on %s: %w", a, bridge.Attrs().Name, err)
	}
	return nil
}

func dropNeighbour(bridge netlink.Link, a netip.Addr) error {
	err := netlink.NeighDel(&netlink.Neigh{LinkIndex: bridge.Attrs().Index, IP: a.AsSlice()})
	if err != nil && !errors.Is(err, syscall.ENOENT) {
		return fmt.Errorf("delete neighbour %v of %s: %w", a, bridge.Attrs().Name, err)
	}
	return nil
}

// setPortMAC adds a static forwarding database entry for the container's MAC.
func setPortMAC(port netlink.Link, mac net.HardwareAddr) error {
	n := netlink.Neigh{
		LinkIndex:    port.Attrs().Index,
		Family:       unix.AF_BRIDGE,
		Flags:        netlink.NTF_MASTER,
		State:        netlink.NUD_NOARP,
		HardwareAddr: mac,
	}
	if err := netlink.NeighSet(&n); err != nil {
		return fmt.Errorf("add the bridge forwarding entry for %s: %w", port.Attrs().Name, err)
	}
	return nil
}

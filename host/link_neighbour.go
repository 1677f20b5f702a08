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
	for _, l := range c.Local {
		addrs := l.Addrs
		if c.linkRange().IsValid() {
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

// setNeighbours makes the bridge's permanent entries match.
func setNeighbours(c Config) error {
	br, err := rtnl.FindLink(rtnl.Host, Bridge)
	if br == nil || err != nil {
		return err // reported by setBridge
	}
	want := c.neighbours()
	have, err := listNeighbours(br)
	if err != nil {
		return err
	}
	before := map[netip.Addr]string{}
	for _, n := range have {
		a, _ := netip.AddrFromSlice(n.IP)
		a = a.Unmap()
		if n.State&netlink.NUD_PERMANENT == 0 {
			continue // replaced, if it is wanted
		}
		before[a] = n.HardwareAddr.String()
	}
	return changeNeighbours(br, before, want)
}

// dropUnresolvedNeighbours discards the packets that wait on the bridge for a MAC address. Stale rules may have
// admitted them for a container that has left, and the kernel would deliver them to the next one with its address.
func dropUnresolvedNeighbours() error {
	br, err := rtnl.FindLink(rtnl.Host, Bridge)
	if br == nil || err != nil {
		return err
	}
	have, err := listNeighbours(br)
	for _, n := range have {
		if a, ok := netip.AddrFromSlice(n.IP); ok && n.State&netlink.NUD_INCOMPLETE != 0 {
			err = errors.Join(err, dropNeighbour(br, a.Unmap()))
		}
	}
	return err
}

func listNeighbours(br netlink.Link) ([]netlink.Neigh, error) {
	all, err := rtnl.Dump(func() ([]netlink.Neigh, error) {
		return netlink.NeighList(br.Attrs().Index, netlink.FAMILY_ALL)
	})
	if err != nil {
		return nil, fmt.Errorf("list neighbours on %s: %w", br.Attrs().Name, err)
	}
	return all, nil
}

// changeNeighbours writes the difference.
func changeNeighbours(br netlink.Link, before, after map[netip.Addr]string) error {
	var errs []error
	for a := range before {
		if after[a] == "" {
			errs = append(errs, dropNeighbour(br, a))
		}
	}
	for a, mac := range after {
		if before[a] != mac {
			errs = append(errs, setNeighbour(br, a, mac))
		}
	}
	return errors.Join(errs...)
}

func setNeighbour(br netlink.Link, a netip.Addr, mac string) error {
	n := netlink.Neigh{
		LinkIndex:    br.Attrs().Index,
		IP:           a.AsSlice(),
		HardwareAddr: macOf("", mac),
		State:        netlink.NUD_PERMANENT,
	}
	if err := netlink.NeighSet(&n); err != nil {
		return fmt.Errorf("set neighbour %v on %s: %w", a, br.Attrs().Name, err)
	}
	return nil
}

func dropNeighbour(br netlink.Link, a netip.Addr) error {
	err := netlink.NeighDel(&netlink.Neigh{LinkIndex: br.Attrs().Index, IP: a.AsSlice()})
	if err != nil && !errors.Is(err, syscall.ENOENT) {
		return fmt.Errorf("delete neighbour %v of %s: %w", a, br.Attrs().Name, err)
	}
	return nil
}

// setPortMAC adds a static forwarding database entry for the container's MAC.
func setPortMAC(port netlink.Link, mac net.HardwareAddr) error {
	n := netlink.Neigh{LinkIndex: port.Attrs().Index, Family: unix.AF_BRIDGE, Flags: netlink.NTF_MASTER,
		State: netlink.NUD_NOARP, HardwareAddr: mac}
	if err := netlink.NeighSet(&n); err != nil {
		return fmt.Errorf("add the bridge forwarding entry for %s: %w", port.Attrs().Name, err)
	}
	return nil
}

package underlay

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"

	"github.com/vishvananda/netlink"

	"weft/host/internal/linkname"
	"weft/host/internal/rtnl"
	"weft/internal/prefixes"
)

// HostLocalNetworks returns the host-local networks: those of bridges without an uplink, such as Docker's, and
// each of the host's own addresses. Any other source is external.
func HostLocalNetworks() ([]netip.Prefix, error) {
	links, uplinks, err := Interfaces()
	if err != nil {
		return nil, err
	}
	addrs, err := rtnl.ListAddrs(rtnl.Host, nil, netlink.FAMILY_ALL)
	if err != nil {
		return nil, fmt.Errorf("list addresses: %w", err)
	}

	hostLocal := HostLocal(links, uplinks)
	out := []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8"), netip.MustParsePrefix("::1/128")}
	for _, a := range addrs {
		p := rtnl.PrefixOf(a.IPNet)
		// Other machines share this interface's network, so only the host's own address counts.
		if !hostLocal[a.LinkIndex] {
			p = prefixes.Host(p.Addr())
		}
		out = append(out, p.Masked())
	}
	return out, nil
}

// HostLocal returns the indexes of host-local interfaces: weft's own, container veths, and bridges (Docker, libvirt,
// LXD, CNI). It excludes a bridge that carries a default route or has a port that may reach other machines.
func HostLocal(links []netlink.Link, uplinks []int) map[int]bool {
	local := map[int]bool{}
	for _, l := range links {
		a := l.Attrs()
		virtualBridge := l.Type() == "bridge" && !isNICName(a.Name)
		servesGuests := virtualBridge || strings.HasPrefix(a.Name, "veth")
		onlyGuests := servesGuests && !slices.Contains(uplinks, a.Index)
		local[a.Index] = linkname.IsOwn(a.Name) || onlyGuests
	}

	// A bridge with a port that may reach other machines is part of a LAN, whatever its name.
	for _, l := range links {
		if m := l.Attrs().MasterIndex; m != 0 && !IsGuestPort(l) {
			local[m] = false
		}
	}
	return local
}

// IsGuestPort reports whether an interface connects a container or a virtual machine. Any other bridge port (a
// NIC, VLAN, bond or tunnel) may reach other machines.
func IsGuestPort(l netlink.Link) bool {
	return slices.Contains([]string{"veth", "tuntap", "dummy"}, l.Type()) && !isNICName(l.Attrs().Name)
}

// isNICName reports whether a name looks like a NIC's. If the host is itself a container, its uplink is a veth
// too, and only the name distinguishes it.
func isNICName(name string) bool {
	return strings.HasPrefix(name, "eth") || strings.HasPrefix(name, "en")
}

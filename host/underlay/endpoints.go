package underlay

import (
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// Endpoints returns the addresses at which other hosts may reach this one: the global unicast addresses of
// interfaces that are up, except weft's own and host-local ones. Those of the default route's interface come
// first, IPv4 before IPv6.
func Endpoints() ([]netip.Addr, error) {
	links, uplinks, err := Interfaces()
	if err != nil {
		return nil, err
	}

	var found [4][]netip.Addr // by rank: IPv4 and IPv6 of the uplinks, and then of other interfaces
	hostLocal := HostLocal(links, uplinks)
	for _, l := range links {
		attrs := l.Attrs()
		if attrs.Flags&net.FlagUp == 0 || attrs.Flags&net.FlagLoopback != 0 || hostLocal[attrs.Index] {
			continue
		}
		addrs, err := rtnl.ListAddrs(rtnl.Host, l, netlink.FAMILY_ALL)
		if err != nil {
			return nil, fmt.Errorf("list addresses of %s: %w", attrs.Name, err)
		}

		for _, addr := range addrs {
			ip := rtnl.PrefixOf(addr.IPNet).Addr()
			// Addresses that are not usable yet, are being phased out, or rotate for privacy would soon be wrong.
			const transient = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED | unix.IFA_F_DEPRECATED
			// For IPv4, the same bit is IFA_F_SECONDARY.
			temporary := ip.Is6() && addr.Flags&unix.IFA_F_TEMPORARY != 0
			if ip.IsGlobalUnicast() && addr.Flags&transient == 0 && !temporary {
				rank := 0
				if !slices.Contains(uplinks, attrs.Index) {
					rank += 2
				}
				if ip.Is6() {
					rank++
				}
				found[rank] = append(found[rank], ip)
			}
		}
	}

	// Several interfaces may have the same address. Keep its best rank.
	var addrs []netip.Addr
	for _, a := range slices.Concat(found[:]...) {
		if !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	return addrs, nil
}

// Interfaces returns all of the host's interfaces, and the indices of those that default routes leave by.
func Interfaces() (links []netlink.Link, uplinks []int, err error) {
	if links, err = rtnl.Dump(netlink.LinkList); err != nil {
		return nil, nil, fmt.Errorf("list interfaces: %w", err)
	}
	uplinks, err = defaultLinks()
	return links, uplinks, err
}

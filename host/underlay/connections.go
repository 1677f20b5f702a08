package underlay

import (
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// TCPPeers returns the IPv4 addresses at the other ends of the host's established TCP connections, sorted. captured are
// those in meshRange that are reached through a default route. weft's more specific route to the mesh would override
// it, and break their connections.
func TCPPeers(meshRange netip.Prefix) (all, captured []netip.Addr, err error) {
	isCaptured := map[netip.Addr]bool{}
	// IPv6 is listed because a dual-stack socket has IPv4 peers too.
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		sockets, err := rtnl.Dump(func() ([]*netlink.Socket, error) { return netlink.SocketDiagTCP(family) })
		if err != nil {
			return nil, nil, fmt.Errorf("list TCP connections: %w", err)
		}

		for _, s := range sockets {
			local, _ := netip.AddrFromSlice(s.ID.Source)
			remote, _ := netip.AddrFromSlice(s.ID.Destination)
			local, remote = local.Unmap(), remote.Unmap()
			// One captured connection is enough for an address, so its other connections are skipped.
			if s.State != netlink.TCP_ESTABLISHED || !remote.Is4() || isCaptured[remote] {
				continue
			}
			// A connection from an address that the host no longer has, as after weft reset, has no route and is not
			// captured.
			isCaptured[remote] = meshRange.Contains(remote) && captures(local, remote)
		}
	}

	all = slices.SortedFunc(maps.Keys(isCaptured), netip.Addr.Compare)
	captured = slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return !isCaptured[a] })
	return all, captured, nil
}

package underlay

import (
	"cmp"
	"fmt"
	"maps"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/rtnl"
)

// Bytes that the kernel subtracts from a route's MTU for a connection's advertised MSS.
const (
	tcpHeaders    = 40
	tcpTimestamps = 12 // if both ends use them
)

// TCPPeers returns the IPv4 addresses at the other ends of the host's established TCP connections, sorted. captured are
// those in p whose connections a route to the mesh would break.
func TCPPeers(p netip.Prefix) (all, captured []netip.Addr, err error) {
	isCaptured := map[netip.Addr]bool{}
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} { // a dual-stack socket has IPv4 peers too
		sockets, err := rtnl.Dump(func() ([]*netlink.InetDiagTCPInfoResp, error) {
			return netlink.SocketDiagTCPInfo(family)
		})
		if err != nil {
			return nil, nil, fmt.Errorf("list TCP connections: %w", err)
		}
		for _, s := range sockets {
			near, _ := netip.AddrFromSlice(s.InetDiagMsg.ID.Source)
			far, _ := netip.AddrFromSlice(s.InetDiagMsg.ID.Destination)
			near, far = near.Unmap(), far.Unmap()
			if s.InetDiagMsg.State != netlink.TCP_ESTABLISHED || s.TCPInfo == nil || !far.Is4() || isCaptured[far] {
				continue
			}
			isCaptured[far] = p.Contains(far) && capturesConnection(near, far, int(s.TCPInfo.Advmss))
		}
	}
	all = slices.SortedFunc(maps.Keys(isCaptured), netip.Addr.Compare)
	captured = slices.DeleteFunc(slices.Clone(all), func(a netip.Addr) bool { return !isCaptured[a] })
	return all, captured, nil
}

// capturesConnection is [Captures] for a connection with that advertised MSS.
//
// A connection to a container outlives a reset of the host, and its packets then take the default route too. It is dead
// already. The MSS tells it apart, because the kernel has derived that from the MTU of the mesh.
func capturesConnection(near, far netip.Addr, mss int) bool {
	r, found := fibRoute(near, far)
	if !found || !yieldsToMesh(r) {
		return false
	}
	mtu := egress{r.LinkIndex, r.MTU}.mtuOf(map[egress]int{})
	ofRoute := cmp.Or(r.AdvMSS, mtu-tcpHeaders)
	return mss == ofRoute || mss == ofRoute-tcpTimestamps
}

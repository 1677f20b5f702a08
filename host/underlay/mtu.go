package underlay

import (
	"cmp"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
)

// defaultMTU is Ethernet's MTU, assumed if the uplink is unknown.
const defaultMTU = 1500

// MTUs returns, for each host given by its addresses, the lowest MTU of the interfaces and routes towards it.
// Unroutable addresses are ignored. If none is routable, it uses the MTU of the default routes' interfaces, or else
// 1,500. towards is the caller's cache, which MTUs reads and fills; it must not be nil.
func MTUs(hosts [][]netip.Addr, towards map[netip.Addr]int) ([]int, error) {
	egressMTUs := map[egress]int{}
	// The cache keeps the MTU of the default routes' interfaces under the zero address. If they cannot be listed, the
	// results are still returned, along with the error.
	fallback, cached := towards[netip.Addr{}]
	var err error
	if !cached {
		var links []int
		links, err = defaultLinks()
		for _, l := range links {
			fallback = SmallerMTU(fallback, egress{l, 0}.lookUpMTU(egressMTUs))
		}
		if err == nil {
			towards[netip.Addr{}] = fallback
		}
	}

	// The zero handle opens a socket for each request, which costs more than the request. So one socket is shared if
	// the cache is too small to cover the hosts.
	nl := new(netlink.Handle)
	if len(hosts) > len(towards) {
		if shared, err := netlink.NewHandle(unix.NETLINK_ROUTE); err == nil {
			nl = shared
			defer nl.Close()
		}
	}

	mtus := make([]int, len(hosts))
	for i, addrs := range hosts {
		for _, a := range addrs {
			if _, cached := towards[a]; !cached {
				towards[a] = mtuTowards(nl, a, egressMTUs)
			}
			mtus[i] = SmallerMTU(mtus[i], towards[a])
		}
		mtus[i] = cmp.Or(mtus[i], fallback, defaultMTU)
	}
	return mtus, err
}

// mtuTowards returns the lowest MTU of the routes to an address, or 0 if there is none.
func mtuTowards(nl *netlink.Handle, a netip.Addr, known map[egress]int) (mtu int) {
	routes, _ := nl.RouteGet(a.AsSlice())
	for _, r := range routes {
		mtu = SmallerMTU(mtu, egress{r.LinkIndex, r.MTU}.lookUpMTU(known))
	}
	return mtu
}

// SmallerMTU returns the smaller one of two MTUs; 0: not known.
func SmallerMTU(a, b int) int { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// egress is an interface index and a route MTU; 0 means the interface's MTU.
type egress struct{ linkIndex, routeMTU int }

// lookUpMTU returns the MTU of an egress, or 0 if it does not leave the host. known caches earlier results.
func (e egress) lookUpMTU(known map[egress]int) int {
	mtu, ok := known[e]
	if ok {
		return mtu
	}

	if l, err := netlink.LinkByIndex(e.linkIndex); err == nil {
		a := l.Attrs()
		leavesHost := a.Flags&net.FlagLoopback == 0 && !linkname.IsOwn(a.Name)
		if leavesHost && a.Flags&net.FlagUp != 0 {
			mtu = SmallerMTU(a.MTU, e.routeMTU)
		}
	}
	known[e] = mtu
	return mtu
}

// RouteTo returns the interface and the MTU of the route to an address. The MTU is 0 if there is no route, or if it
// leads to this host itself or into the mesh.
func RouteTo(a netip.Addr) (iface string, mtu int) {
	routes, err := netlink.RouteGet(a.AsSlice())
	if err != nil || len(routes) == 0 {
		return "", 0
	}
	l, err := netlink.LinkByIndex(routes[0].LinkIndex)
	if err != nil {
		return "", 0
	}
	mtu = egress{routes[0].LinkIndex, routes[0].MTU}.lookUpMTU(map[egress]int{})
	return l.Attrs().Name, mtu
}

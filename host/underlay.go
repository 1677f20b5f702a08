package host

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"golang.org/x/sys/unix"

	"weft/host/internal/linkname"
	"weft/host/internal/rtnl"
)

// defaultUnderlayMTU is Ethernet's MTU, assumed if the uplink is unknown.
const defaultUnderlayMTU = 1500

// Endpoints returns the addresses at which other hosts may reach this one: the global unicast addresses of
// interfaces that are up, except weft's own and host-local ones. Those of the default route's interface come
// first, IPv4 before IPv6.
func (h *Host) Endpoints() ([]netip.Addr, error) {
	links, out, err := interfaces()
	if err != nil {
		return nil, err
	}
	var found [4][]netip.Addr // the best first
	inside := h.inside(links, out)
	for _, l := range links {
		a := l.Attrs()
		if a.Flags&net.FlagUp == 0 || a.Flags&net.FlagLoopback != 0 || inside[a.Index] {
			continue
		}
		addrs, err := rtnl.Dump(func() ([]netlink.Addr, error) { return netlink.AddrList(l, netlink.FAMILY_ALL) })
		if err != nil {
			return nil, fmt.Errorf("list addresses of %s: %w", a.Name, err)
		}
		for _, ad := range addrs {
			ip := rtnl.PrefixOf(ad.IPNet).Addr()
			const passing = unix.IFA_F_TENTATIVE | unix.IFA_F_DADFAILED | unix.IFA_F_DEPRECATED
			temporary := ip.Is6() && ad.Flags&unix.IFA_F_TEMPORARY != 0 // the same bit is IFA_F_SECONDARY for IPv4
			if ip.IsGlobalUnicast() && ad.Flags&passing == 0 && !temporary {
				rank := 2*boolInt(!slices.Contains(out, a.Index)) + boolInt(ip.Is6())
				found[rank] = append(found[rank], ip)
			}
		}
	}
	var addrs []netip.Addr
	for _, a := range slices.Concat(found[:]...) {
		if !slices.Contains(addrs, a) {
			addrs = append(addrs, a)
		}
	}
	return addrs, nil
}

func boolInt(b bool) int {
	if b {
		return 1
	}
	return 0
}

// interfaces are all of the host's, and the indices of those that default routes leave by.
func interfaces() (links []netlink.Link, uplinks []int, err error) {
	if links, err = rtnl.Dump(netlink.LinkList); err != nil {
		return nil, nil, fmt.Errorf("list interfaces: %w", err)
	}
	uplinks, err = defaultLinks()
	return links, uplinks, err
}

// defaultLinks are the interfaces of default routes.
func defaultLinks() ([]int, error) {
	var out []int
	for _, family := range []int{netlink.FAMILY_V4, netlink.FAMILY_V6} {
		routes, err := mainRoutes(family)
		if err != nil {
			return nil, err
		}
		for _, r := range routes {
			if rtnl.PrefixOf(r.Dst).Bits() > 0 {
				continue
			}
			if r.LinkIndex != 0 {
				out = append(out, r.LinkIndex)
			}
			for _, hop := range r.MultiPath {
				out = append(out, hop.LinkIndex)
			}
		}
	}
	return out, nil
}

// mainRoutes lists the main table of one family; a kernel without IPv6 has none.
func mainRoutes(family int) ([]netlink.Route, error) {
	rs, err := rtnl.Dump(func() ([]netlink.Route, error) { return netlink.RouteList(nil, family) })
	if family == netlink.FAMILY_V6 && errors.Is(err, unix.EOPNOTSUPP) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("list routes: %w", err)
	}
	return rs, nil
}

// UnderlayMTUs returns, for each host given by its addresses, the lowest MTU of the interfaces and routes towards
// it. Unroutable addresses are ignored. If none is routable, it uses the MTU of the default routes' interfaces, or
// else 1,500.
func (h *Host) UnderlayMTUs(hosts [][]netip.Addr) ([]int, error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cache.underlay == nil || h.cache.watch == nil {
		h.cache.underlay = map[netip.Addr]int{}
	}
	towards, known := h.cache.underlay, map[egress]int{}
	otherwise, cached := towards[netip.Addr{}]
	var err error
	if !cached {
		var links []int
		links, err = defaultLinks()
		for _, l := range links {
			otherwise = smaller(otherwise, egress{l, 0}.mtuOf(known))
		}
		if err == nil {
			towards[netip.Addr{}] = otherwise
		}
	}
	nl := new(netlink.Handle) // opens a socket for each request, which costs more than the request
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
				towards[a] = mtuTowards(nl, a, known)
			}
			mtus[i] = smaller(mtus[i], towards[a])
		}
		mtus[i] = cmp.Or(mtus[i], otherwise, defaultUnderlayMTU)
	}
	return mtus, err
}

// mtuTowards returns the lowest MTU of the routes to an address, or 0 if there is none.
func mtuTowards(nl *netlink.Handle, a netip.Addr, known map[egress]int) (mtu int) {
	routes, _ := nl.RouteGet(a.AsSlice())
	for _, r := range routes {
		mtu = smaller(mtu, egress{r.LinkIndex, r.MTU}.mtuOf(known))
	}
	return mtu
}

// smaller returns the smaller one of two MTUs; 0: not known.
func smaller(a, b int) int { return min(cmp.Or(a, b), cmp.Or(b, a)) }

// egress is an interface index and a route MTU; 0 means the interface's MTU.
type egress struct{ link, mtu int }

// mtuOf returns the MTU of an egress, or 0 if it does not leave the host. known caches earlier results.
func (w egress) mtuOf(known map[egress]int) int {
	mtu, ok := known[w]
	if ok {
		return mtu
	}
	if l, err := netlink.LinkByIndex(w.link); err == nil {
		if a := l.Attrs(); a.Flags&net.FlagLoopback == 0 && a.Flags&net.FlagUp != 0 && !linkname.IsOwn(a.Name) {
			mtu = smaller(a.MTU, w.mtu)
		}
	}
	known[w] = mtu
	return mtu
}

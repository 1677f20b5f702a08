// Package rtnl has the helpers for route netlink (links, addresses, routes and policy rules) that package host and its
// layers share. It keeps no state.
package rtnl

import (
	"errors"
	"fmt"
	"net"
	"net/netip"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"
)

// Protocol marks weft's routes and policy rules, as `proto 87` (free in iproute2's rt_protos).
const Protocol = 87

// Host opens a netlink socket per request, in the calling thread's network namespace. Functions that take a
// handle also work in container namespaces.
var Host = new(netlink.Handle)

// Dump runs a netlink dump, and repeats it if a concurrent change has interrupted it, up to ten times in all.
func Dump[T any](f func() ([]T, error)) ([]T, error) {
	for range 9 {
		if list, err := f(); !errors.Is(err, netlink.ErrDumpInterrupted) {
			return list, err
		}
	}
	return f()
}

// DumpLinks lists the links that the kernel selects for a query, which is a header and any attributes to filter by.
func DumpLinks(query ...nl.NetlinkRequestData) (links []netlink.Link, err error) {
	messages, err := Dump(func() ([][]byte, error) {
		req := nl.NewNetlinkRequest(unix.RTM_GETLINK, unix.NLM_F_DUMP)
		req.Data = query
		return req.Execute(unix.NETLINK_ROUTE, unix.RTM_NEWLINK)
	})
	if err != nil {
		return nil, err
	}

	for _, m := range messages {
		// Without the message's type, the library would skip the settings of a bridge port.
		l, err := netlink.LinkDeserialize(&unix.NlMsghdr{Type: unix.RTM_NEWLINK}, m)
		if err != nil {
			return nil, err
		}
		links = append(links, l)
	}
	return links, nil
}

// FindLink returns nil without an error when there is no such link.
func FindLink(nl *netlink.Handle, name string) (netlink.Link, error) {
	l, err := nl.LinkByName(name)
	if _, missing := errors.AsType[netlink.LinkNotFoundError](err); missing {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("look up interface %s: %w", name, err)
	}
	return l, nil
}

// LinkNames returns a function that maps an interface's index to its name, or to "?" if it is gone. It looks each up
// only when first needed, because routes lead to few of the interfaces.
func LinkNames(nl *netlink.Handle) func(index int) string {
	names := map[int]string{0: ""} // the index of a route without an interface
	return func(index int) string {
		if _, cached := names[index]; !cached {
			names[index] = "?"
			if l, err := nl.LinkByIndex(index); err == nil {
				names[index] = l.Attrs().Name
			}
		}
		return names[index]
	}
}

// SetUp brings a link up, unless its attributes say that it is.
func SetUp(nl *netlink.Handle, l netlink.Link) error {
	if l.Attrs().Flags&net.FlagUp != 0 {
		return nil
	}
	if err := nl.LinkSetUp(l); err != nil {
		return fmt.Errorf("bring %s up: %w", l.Attrs().Name, err)
	}
	return nil
}

// SetMTU sets the MTU of a link, unless its attributes already have it or mtu is 0.
func SetMTU(nl *netlink.Handle, l netlink.Link, mtu int) error {
	if mtu == 0 || l.Attrs().MTU == mtu {
		return nil
	}
	if err := nl.LinkSetMTU(l, mtu); err != nil {
		return fmt.Errorf("set MTU %d of %s: %w", mtu, l.Attrs().Name, err)
	}
	return nil
}

// ListAddrs reads the addresses of a link, or of all links if it is nil.
func ListAddrs(nl *netlink.Handle, l netlink.Link, family int) ([]netlink.Addr, error) {
	return Dump(func() ([]netlink.Addr, error) { return nl.AddrList(l, family) })
}

// ListRoutes reads the routes of the main table.
func ListRoutes(nl *netlink.Handle, family int) ([]netlink.Route, error) {
	return Dump(func() ([]netlink.Route, error) { return nl.RouteList(nil, family) })
}

// ListRules reads the policy routing rules of these families. It returns no rules and no error if the kernel lacks
// policy routing for one of them.
func ListRules(families ...int) ([]netlink.Rule, error) {
	var all []netlink.Rule
	for _, family := range families {
		rs, err := Dump(func() ([]netlink.Rule, error) { return netlink.RuleList(family) })
		if errors.Is(err, unix.EOPNOTSUPP) || errors.Is(err, unix.EAFNOSUPPORT) {
			return nil, nil
		}
		if err != nil {
			return nil, fmt.Errorf("list policy rules: %w", err)
		}
		all = append(all, rs...)
	}
	return all, nil
}

// PrefixOf converts a network of package netlink. It returns the zero prefix for nil.
func PrefixOf(n *net.IPNet) netip.Prefix {
	if n == nil {
		return netip.Prefix{}
	}
	a, _ := netip.AddrFromSlice(n.IP)
	ones, _ := n.Mask.Size()
	return netip.PrefixFrom(a.Unmap(), ones)
}

package host

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"github.com/google/nftables"
	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
	"weft/host/netns"
)

// Conntrack takes whichever end of an untracked connection sends next for its client. Access rules and audits depend on
// that direction, so a container's open TCP connections get their entries from its sockets when it is first guarded or
// audited.

// containersToAdopt returns the containers that c guards or audits for the first time and that may have open
// connections. Each has only those addresses, and their IPv6 twins. mu is held.
func (h *Host) containersToAdopt(c Config) (containers []Container) {
	if !c.Access.inUse() && !c.Access.audits() {
		return nil
	}

	var before Access
	if h.enforcedConfig != nil {
		before = h.enforcedConfig.Access
	} else {
		// This process has enforced nothing yet, but the rules of an earlier router may still be in the kernel.
		before = Access{Guarded: addrsInKernel(setGuarded), Audited: addrsInKernel(setAudited)}
	}
	if slices.Equal(before.Guarded, c.Access.Guarded) && slices.Equal(before.Audited, c.Access.Audited) {
		return nil
	}

	// The lists are compared separately, so that an earlier audit does not exempt a container's first rules from this.
	newAddrs := slices.Concat(
		addrsWithout(c.Access.Guarded, before.Guarded),
		addrsWithout(c.Access.Audited, before.Audited))
	if h.enforcedConfig != nil {
		// An address that was not local before is only just being attached, so it has no connections.
		newAddrs = slices.DeleteFunc(newAddrs, func(a netip.Addr) bool {
			return !hasContainerAt(h.enforcedConfig.Containers, a)
		})
	}

	for _, l := range c.Containers {
		l.Addrs = slices.DeleteFunc(slices.Clone(l.Addrs), func(p netip.Prefix) bool {
			return !slices.Contains(newAddrs, p.Addr())
		})

		// Without the path of its namespace, a container's sockets cannot be listed.
		if len(l.Addrs) > 0 && l.NetNS != "" {
			l.Addrs = append(l.Addrs, c.IPv6.Subnets(l.Addrs)...)
			containers = append(containers, l)
		}
	}
	return containers
}

// addrsInKernel returns the addresses that an earlier process has left in a set of the main table.
func addrsInKernel(set string) (out []netip.Addr) {
	s := nft.AddrSet(set, nil).Kernel(nft.Table{Family: nftables.TableFamilyINet}.ID())
	// The error is ignored, because the set exists only while it is in use.
	elements, _ := nft.NewConn().GetSetElements(s)
	for _, e := range elements {
		out = append(out, addrOf(e.Key))
	}
	return out
}

// adoptConnections gives the containers' mesh connections conntrack entries in the direction in which they were opened,
// by which access rules tell requests from replies. It only logs errors, because they must not keep the rules from
// being applied.
func (h *Host) adoptConnections(containers []Container) {
	var errs []error
	// The containers' own sockets show which end has opened each connection.
	open := map[connection]bool{}
	for _, l := range containers {
		if err := netns.RunInside(l.NetNS, func() error { return listConnections(l.Addrs, open) }); !isGone(err) {
			errs = append(errs, err)
		}
	}

	// Delete the entries that conntrack has picked up in mid-stream with client and server swapped.
	families := map[int]bool{}
	for c := range open {
		families[nl.GetIPFamily(c.client.Addr().AsSlice())] = true
	}
	for family := range families {
		errs = append(errs, deleteFlows(uint8(family), func(f flow) bool {
			return f.protocol == unix.IPPROTO_TCP && open[f.original.reversed()]
		}))
	}

	// Create the entries that are missing. Existing ones in the right direction stay as they are.
	for c := range open {
		if err := c.createEntry(nl.TCP_CONNTRACK_ESTABLISHED, establishedTimeout); err != nil {
			errs = append(errs, err)
			break
		}
	}

	if err := errors.Join(errs...); err != nil {
		h.log.Warn("cannot track the open connections of a container with new access rules; "+
			"restart the container to apply the rules to them", "err", err)
	}
}

// listConnections adds the current network namespace's TCP connections between addrs and their subnets to open.
func listConnections(addrs []netip.Prefix, open map[connection]bool) error {
	var sockets []*netlink.InetDiagTCPInfoResp
	// IPv6 is always listed too, because dual-stack sockets have IPv4-mapped addresses.
	for _, family := range []uint8{unix.AF_INET, unix.AF_INET6} {
		list, err := rtnl.Dump(func() ([]*netlink.InetDiagTCPInfoResp, error) {
			return netlink.SocketDiagTCPInfo(family)
		})
		// The error is not wrapped, so that isGone does not match the ENOENT of a kernel without sock_diag.
		if err != nil {
			return fmt.Errorf("list TCP sockets: %v", err)
		}
		sockets = append(sockets, list...)
	}

	// The listening ports help to tell a server's socket from a client's if its counters do not.
	listening := map[uint16]bool{}
	for _, s := range sockets {
		if s.InetDiagMsg.State == netlink.TCP_LISTEN {
			listening[s.InetDiagMsg.ID.SourcePort] = true
		}
	}

	// Keep the open connections to other addresses in the mesh, with the client first.
	for _, s := range sockets {
		id := s.InetDiagMsg.ID
		own, peer := addrOf(id.Source).Unmap(), addrOf(id.Destination).Unmap()
		inSubnet := func(p netip.Prefix) bool { return p.Addr() == own && p.Contains(peer) }
		if !carriesData(s) || own == peer || !slices.ContainsFunc(addrs, inSubnet) {
			continue
		}

		c := connection{netip.AddrPortFrom(own, id.SourcePort), netip.AddrPortFrom(peer, id.DestinationPort)}
		if !isClientSocket(s, listening[id.SourcePort]) {
			c = c.reversed()
		}
		open[c] = true
	}
	return nil
}

// carriesData reports whether a socket's handshake is complete, and at least one direction is still open.
func carriesData(s *netlink.InetDiagTCPInfoResp) bool {
	switch s.InetDiagMsg.State {
	case netlink.TCP_ESTABLISHED, netlink.TCP_CLOSE_WAIT, netlink.TCP_FIN_WAIT1, netlink.TCP_FIN_WAIT2:
		return s.TCPInfo != nil
	}
	return false
}

// isClientSocket reports whether a socket was connected rather than accepted. Its port does not tell: a server may have
// closed its listener, and a client may connect from a port on which it listens. But Linux counts the SYN among the
// acknowledged bytes only at the client, so the sequence numbers used exceed the data sent by one.
func isClientSocket(s *netlink.InetDiagTCPInfoResp, portListens bool) bool {
	info, state := s.TCPInfo, s.InetDiagMsg.State
	used := info.Bytes_acked + uint64(s.InetDiagMsg.WQueue) - uint64(info.Notsent_bytes)
	if (state == netlink.TCP_FIN_WAIT1 || state == netlink.TCP_FIN_WAIT2) && info.Notsent_bytes == 0 {
		used-- // the FIN
	}
	if syn := used - (info.Bytes_sent - info.Bytes_retrans); syn <= 1 {
		return syn == 1
	}

	// The counters of a busy socket may be inconsistent, because the kernel does not read them atomically.
	const firstEphemeralPort = 32768
	return !portListens && s.InetDiagMsg.ID.SourcePort >= firstEphemeralPort
}

package host

import (
	"errors"
	"net"
	"net/netip"
	"slices"
	"syscall"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/host/internal/nft"
	"weft/host/internal/rtnl"
)

// newFirewallEventHandler returns the function that handles each nftables event. It reports whether the event completes
// a relevant transaction that the cache does not account for, and then invalidates the cache.
func (h *Host) newFirewallEventHandler() func(syscall.NetlinkMessage) bool {
	sawRelevantChange := false
	return func(m syscall.NetlinkMessage) bool {
		// The kernel sends the changes of a transaction first, and then its new generation.
		if m.Header.Type != unix.NFNL_SUBSYS_NFTABLES<<8|unix.NFT_MSG_NEWGEN {
			sawRelevantChange = sawRelevantChange || isRelevantFirewallEvent(m)
			return false
		}

		generation, ok := nft.GenerationOf(m.Data)
		relevant := sawRelevantChange
		sawRelevantChange = false

		h.mu.Lock()
		defer h.mu.Unlock()

		switch {
		case ok && int32(generation-h.cache.nftGeneration) <= 0:
			// Apply has already accounted for this transaction. The signed difference allows for a wraparound.
			return false
		case ok && !relevant && generation == h.cache.nftGeneration+1:
			// Step over a harmless transaction, so that the next Apply can still be incremental.
			h.cache.nftGeneration = generation
		}
		if relevant {
			h.cache.config = nil
		}
		return relevant
	}
}

// handleNetworkEvent reports whether a NETLINK_ROUTE event describes a change that is not in the cache, and invalidates
// the affected part.
func (h *Host) handleNetworkEvent(m syscall.NetlinkMessage) bool {
	if !isRelevantNetworkEvent(m) {
		return false
	}

	h.mu.Lock()
	defer h.mu.Unlock()
	// Watch may have just returned.
	if h.cache.watchHandle == nil {
		return false
	}

	changed, onlyPort := h.recordNetworkEvent(m)
	if changed && !onlyPort {
		h.cache.config, h.cache.underlayMTUs = nil, nil
	}
	return changed
}

// recordNetworkEvent updates the cached interfaces from an event, and reports whether it describes a change that the
// cache did not have. onlyPort reports whether it concerns a single container's interface, which Attach repairs without
// a full Apply.
func (h *Host) recordNetworkEvent(m syscall.NetlinkMessage) (changed, onlyPort bool) {
	switch m.Header.Type {
	case unix.RTM_NEWQDISC, unix.RTM_DELQDISC:
		return h.handleRootQdiscEvent(m.Data), true
	case unix.RTM_NEWROUTE, unix.RTM_DELROUTE:
		if h.cache.config == nil {
			return true, false
		}

		// Apply adds and deletes a host route for each container. Such an event is no change if it agrees with the
		// cached Config. isRelevantNetworkEvent has checked the message's length.
		msg := nl.DeserializeRtMsg(m.Data)
		dst, _ := addrAttr(m.Data, unix.SizeofRtMsg, unix.RTA_DST)
		ipv4, _ := h.cache.config.IPv6.IPv4(dst)
		isContainerRoute := msg.Protocol == routeProtocol && int(msg.Dst_len) == dst.BitLen() && ipv4.Is4()
		isWanted := hasContainerAt(h.cache.config.Containers, dst) ||
			slices.Contains(h.cache.config.InactiveAddrs, ipv4)
		wasAdded := m.Header.Type == unix.RTM_NEWROUTE
		return !isContainerRoute || isWanted != wasAdded, false
	case unix.RTM_NEWLINK, unix.RTM_DELLINK:
		l, err := netlink.LinkDeserialize(nil, m.Data)
		if err != nil {
			return true, false
		}

		attrs := l.Attrs()
		if p, cached := h.cache.ports[attrs.Name]; cached {
			return !h.revalidatePort(attrs.Name, p), true
		}
		// This veth belongs to a failed Attach, or was deleted by Detach.
		if isVethName(attrs.Name) {
			return false, false
		}

		// The kernel also reports changes of attributes that weft does not depend on, so compare those that it does.
		current := stateOfLink(l)
		previous, known := h.cache.links[attrs.Index]
		if m.Header.Type == unix.RTM_DELLINK {
			delete(h.cache.links, attrs.Index)
			return true, false
		}
		h.cache.links[attrs.Index] = current
		return !known || previous != current, false
	}
	return true, false
}

// revalidatePort reports whether a container's interface is as Attach left it, and evicts it from the cache if not. It
// reads the interface because the first events of an attach show it half configured.
func (h *Host) revalidatePort(name string, p InterfaceConfig) bool {
	l, err := rtnl.FindLink(h.cache.watchHandle, name)
	bridge, bridgeErr := rtnl.FindLink(h.cache.watchHandle, Bridge)
	if l != nil && bridge != nil && errors.Join(err, bridgeErr) == nil {
		if a := l.Attrs(); a.MasterIndex == bridge.Attrs().Index && a.MTU == p.MTU && a.Flags&net.FlagUp != 0 {
			return true
		}
	}

	delete(h.cache.ports, name)
	return false
}

func hasContainerAt(containers []Container, a netip.Addr) bool {
	is := func(p netip.Prefix) bool { return p.Addr() == a }
	return slices.ContainsFunc(containers, func(c Container) bool {
		return slices.ContainsFunc(c.Addrs, is) || slices.ContainsFunc(c.IPv6, is)
	})
}

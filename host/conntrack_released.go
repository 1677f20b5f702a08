package host

import (
	"errors"
	"net/netip"
	"slices"

	"github.com/vishvananda/netlink"
	"github.com/vishvananda/netlink/nl"
	"golang.org/x/sys/unix"

	"weft/internal/dualstack"
)

// A conntrack entry holds a verdict and a translation for as long as either end keeps sending. This file deletes the
// entries whose reason is gone, so that their next packet is judged as a new connection.

// Released describes mesh addresses that a workload has given up. Its functions are called with IPv4 addresses.
type Released struct {
	Has func(netip.Addr) bool
	// Reused reports whether the next holder of a released address may have connections already.
	Reused func(netip.Addr) bool
	// IPv6 is the mesh's /96, even if this host has no dual-stack workload any more.
	IPv6 dualstack.Range
}

// EndReleasedFlows deletes the conntrack entries that have a released address at either end, in both families, before
// or after translation. Clients that were connected to such an address through a virtual IP are reset, and
// client affinity from or to it ends.
//
// An entry does not tell which holder it belongs to. So for a reused address, and one that is also in a network of
// the host, established TCP connections stay unless the Policy denies them.
//
// It takes milliseconds, or longer with a large conntrack table, and may be called concurrently with any method.
func (h *Host) EndReleasedFlows(r Released) error {
	h.mu.Lock()
	policy, own := h.policy, h.cache.own
	unpinned := h.unpin(r.Has) // first, or the next packet of an ended flow would follow its pin
	h.mu.Unlock()
	var broken []connection
	ends := func(f *netlink.ConntrackFlow) bool {
		var addrs [4]netip.Addr // client and server, as the client and then as the server sees them
		var found, certain bool
		for i, ip := range [4][]byte{f.Forward.SrcIP, f.Forward.DstIP, f.Reverse.DstIP, f.Reverse.SrcIP} {
			a, _ := r.IPv6.IPv4(addrOf(ip).Unmap())
			if addrs[i] = a; a.Is4() && r.Has(a) {
				found, certain = true, certain || !r.Reused(a) && !anyContains(own, a)
			}
		}
		if !found {
			return false
		}
		tcp, isTCP := f.ProtoInfo.(*netlink.ProtoInfoTCP)
		if !certain && isTCP && tcp.State == nl.TCP_CONNTRACK_ESTABLISHED {
			if _, denied := policy.Denies(addrs[0], addrs[3], unix.IPPROTO_TCP, f.Reverse.SrcPort); !denied {
				return false
			}
		}
		if isTCP && isOpen(tcp) && VirtualRange.Contains(addrs[1]) && !r.Has(addrs[0]) {
			broken = append(broken, connectionOf(f))
		}
		return true
	}
	return errors.Join(unpinned, deleteFlows(ends), deleteFlowsOf(unix.AF_INET6, ends), resetClients(broken))
}

// isOpen reports whether the handshake of a connection has been answered, and its close is not complete.
func isOpen(tcp *netlink.ProtoInfoTCP) bool {
	return tcp.State > nl.TCP_CONNTRACK_SYN_SENT && tcp.State < nl.TCP_CONNTRACK_TIME_WAIT
}

func anyContains(ps []netip.Prefix, a netip.Addr) bool {
	return slices.ContainsFunc(ps, func(p netip.Prefix) bool { return p.Contains(a) })
}

// TracksOtherHosts reports whether conntrack may have entries for the workloads of other hosts.
func (h *Host) TracksOtherHosts() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := h.applied
	return c != nil && (c.mayTranslate() || len(c.Routes.Exported)+len(c.Exposure.Addrs) > 0)
}

// endReroutedFlows deletes the conntrack entries of a node's flows that move between an accepted route and the host's
// own routes. Only the latter are masqueraded, and the kernel decides that once per entry.
func (h *Host) endReroutedFlows(was *Config, c Config) {
	if was == nil || !c.Node.Enabled {
		return
	}
	before, after := prefixesOf(was.Routes.Accepted), prefixesOf(c.Routes.Accepted)
	if slices.Equal(before, after) {
		return
	}
	local := c.subnets()
	err := deleteFlows(func(f *netlink.ConntrackFlow) bool {
		from, to := addrOf(f.Forward.SrcIP).Unmap(), addrOf(f.Reverse.SrcIP).Unmap()
		routed, masqueraded := anyContains(after, to), !f.Forward.SrcIP.Equal(f.Reverse.DstIP)
		return local[from].IsValid() && routed != anyContains(before, to) && routed == masqueraded
	})
	if err != nil {
		h.log.Warn("cannot move open flows to their new route; they fail until they are reopened", "err", err)
	}
}

package addrspace

import (
	"fmt"
	"net/netip"
	"slices"

	"weft/api/report"
	"weft/internal/advice"
	"weft/ipam"
	"weft/mesh"
	"weft/router/statefile"
)

// Notices returns what the operator should know about this host's part of the range. shown
// returns a container's display name. recovery returns the hint for an address that a takeover has cost a local
// workload, which depends on the kind of workload, or "" if the loss needs no notice.
func (m *Manager) Notices(shown func(container string) string, recovery func(ipam.Allocation) string) []report.Notice {
	ring, err := m.currentRing()
	if err != nil {
		return nil
	}

	m.mu.Lock()
	blocked := m.blockageNoticesLocked()
	env := m.envLocked(ring)
	m.mu.Unlock()

	return slices.Concat(
		m.setupNotices(ring),
		blocked,
		m.lostAddrNotices(ring, shown, recovery),
		ring.orphanNotices(env),
		ring.pendingNotices(env),
		m.riskNotices(ring, env),
	)
}

// setupNotices reports the settings of this host that differ from the mesh's, and a corrupt state file.
func (m *Manager) setupNotices(ring *ringView) (out report.NoticeList) {
	st := ring.State
	if mismatch := m.opts.Init.mismatchNotice(ring.Ledger); mismatch != "" && st.Genesis.Creator != st.Self {
		out.Add(report.NoticeIPAMInitIgnored, mismatch, "")
	}
	if own := m.DefaultSubnet(); own != st.Genesis.Subnet {
		out.Add(report.NoticeDefaultSubnet,
			fmt.Sprintf("this host's default subnet %v differs from the mesh's, %v, "+
				"so its workloads there may not reach those of other hosts", own, st.Genesis.Subnet),
			"remove the setting from /etc/default/weft or the router's environment, if it is there, and run "+
				"`weft set --reset ipalloc-default-subnet`; workloads keep their subnet until you reconnect them")
	}
	if corruption := m.freshness.corruptionMessage(); corruption != "" {
		message := corruption +
			": this host recovers its ranges from its peers, and its containers keep their addresses; " +
			advice.StateLoss
		hint := ""
		// There is nothing to restore once the operator has deleted the file that was set aside.
		if restore := statefile.RestoreTip(m.opts.StateDir); restore != "" {
			message += "; a restore recovers whatever is still readable in the file, if anything"
			// The hint relaunches the router even if nothing is readable.
			hint = "weft stop && " + restore + "; weft start"
		}
		out.Add(report.NoticeStateCorrupt, message, hint)
	}
	return out
}

// blockageNoticesLocked reports why this host allocates nothing, or cannot change the ring. mu is held.
func (m *Manager) blockageNoticesLocked() (out report.NoticeList) {
	if m.adoptionErr != nil {
		out = append(out,
			report.ErrorNotice(report.NoticeIPAMBlocked, "address allocation is blocked: ", m.adoptionErr))
	}

	// Staleness need not stop allocations, but it always stops grants and votes.
	staleness := m.refreshStalenessLocked()
	if stale := m.freshness.allocationBlockage(staleness); stale != (blockage{}) {
		out.Add(report.NoticeStateStale,
			"this host's state may be stale, so it allocates no addresses: "+stale.reason, stale.hint)
	} else if staleness != "" {
		out.Add(report.NoticeStateStale,
			"this host's state may be stale ("+string(staleness)+"): it allocates addresses from its own space, "+
				"but cannot remove hosts or leave the mesh until it has heard from another host",
			"make another host reachable; only if all are gone for good: `weft prime --alone`")
	}
	return out
}

// lostAddrNotices reports the local workloads whose addresses now belong to another host.
func (m *Manager) lostAddrNotices(
	ring *ringView, shown func(container string) string, recovery func(ipam.Allocation) string,
) (out report.NoticeList) {
	for _, lost := range m.UnusableAddrs().Lost {
		hint := recovery(lost)
		if hint == "" {
			continue
		}

		// If the new owner is evicted, `weft rmpeer` gets the address back, and the workload can keep it. Without a
		// quorum, removeNamed suggests that command with --force. In a partition, both sides could then take the same
		// addresses, which is why the hint requires all hosts to be reachable.
		owner := ring.ownership().Owner(lost.Addr.Addr())
		if ring.hostByID(owner).Liveness == mesh.Evicted {
			hint = "that host is evicted, so take the address back on this host, " +
				"but only once all remaining hosts are reachable: " + ring.removeNamed(owner)
		}
		out.Add(report.NoticeAddressLost, ring.lostAddrText(shown(lost.Container), lost.Addr.Addr()), hint)
	}
	return out
}

// orphanNotices reports the ranges that no host can use until the operator removes a host.
func (v *ringView) orphanNotices(env ipam.Inputs) (out report.NoticeList) {
	// A host that was reset without a handover still owns its ranges.
	for _, h := range v.State.Hosts {
		if !v.wasReset(h.ID) {
			continue
		}
		if ps := v.ownership().Owned(ledgerID(h)); len(ps) > 0 {
			out.Add(report.NoticeOrphanedRange,
				fmt.Sprintf("%s has left the mesh, and its ranges (%s) are orphaned",
					v.label(ledgerID(h)), prefixList(ps)),
				v.removeNamed(ledgerID(h)))
		}
	}

	// Only the last new owner may reclaim the ranges that takeovers have missed.
	if ps, newOwner := v.Ledger.OrphanedRanges(); len(ps) > 0 && !env.Alive(newOwner) {
		out.Add(report.NoticeOrphanedRange,
			fmt.Sprintf("%s is unreachable or has left, so it cannot reclaim the ranges orphaned by takeovers (%s)",
				v.label(newOwner), prefixList(ps)),
			"if it does not come back: "+v.removeNamed(newOwner))
	}
	return out
}

// lostAddrText describes a container address that this host no longer owns. Either this host was taken over, or it
// received the address from a host whose successor did not know of the grant, or through a takeover that was
// reverted.
func (v *ringView) lostAddrText(name string, a netip.Addr) string {
	whose := "no host"
	if o := v.ownership().Owner(a); !o.IsZero() {
		whose = v.label(o)
		if t, ok := v.Ledger.Lost(); ok && o == t.To {
			whose += ", which took over while this host was away"
		}
	}
	return fmt.Sprintf("%s is unreachable: its address %v belongs to %s", name, a, whose)
}

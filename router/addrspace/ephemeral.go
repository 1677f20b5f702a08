package addrspace

import (
	"maps"
	"net/netip"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

const (
	// MinAbsence is the shortest absence after which a host can be removed.
	MinAbsence = deadAfter
	// expiryStagger is how much longer each further reachable voter waits before it removes an ephemeral
	// host. Voters then do not compete, and one of an older release does not block the removal.
	expiryStagger = 30 * time.Second
	// rejoinWindow is how long a removed host has a tunnel after it has contacted this one.
	rejoinWindow = time.Minute
)

// expiredHostsLocked returns the ephemeral hosts that this host should remove now, longest absent first. mu is
// held.
func (m *Manager) expiredHostsLocked(ring *ringView) (expired []mesh.Host) {
	// Only voters that are not ephemeral do this. Each reachable one waits longer than the one before it; see
	// expiryStagger.
	rank := slices.Index(ring.reachableVoters(), m.self())
	if rank < 0 || m.opts.Ephemeral {
		return nil
	}

	for _, h := range ring.State.Hosts {
		timeout := h.Record.Ephemeral()
		if timeout == 0 || ring.removed[ledgerID(h)] ||
			m.presence.downFor(h) < max(timeout, deadAfter)+time.Duration(rank)*expiryStagger {
			continue
		}
		// A host that was reset usually leaves nothing to take over.
		if !ring.wasReset(h.ID) || ring.Ledger.Owns(ledgerID(h)) {
			expired = append(expired, h)
		}
	}

	slices.SortStableFunc(expired,
		func(x, y mesh.Host) int { return m.presence.lastSeen(x.ID).Compare(m.presence.lastSeen(y.ID)) })
	return expired
}

// autoRemovalsLocked returns the expired hosts whose takeovers fit into this host's oplog, for ipam.Inputs.Expired. mu
// is held.
func (m *Manager) autoRemovalsLocked(ring *ringView) (expired []ipam.HostID) {
	// The second half of the oplog is left to the operator, who may have to resolve what blocks the takeovers.
	if ring.removalsThatFit(maxLogToAccept) == 0 {
		return nil
	}

	for _, h := range m.expiredHostsLocked(ring) {
		expired = append(expired, ledgerID(h))
	}
	if len(expired) == 0 {
		return nil
	}

	// The next voter removes the hosts that do not fit.
	budget := m.budgetLocked(ring)
	return slices.DeleteFunc(expired, func(o ipam.HostID) bool { return !budget.fitsTakeover(o) })
}

// makeRoomForExpired opens a new epoch if an automatic removal does not fit, as ensureCapacity does for the operator.
// appendMu is held.
func (m *Manager) makeRoomForExpired(ring *ringView) {
	m.mu.Lock()
	expired := m.expiredHostsLocked(ring)
	m.mu.Unlock()
	if len(expired) == 0 || time.Since(m.madeRoomAt) < compactInterval {
		return
	}

	budget := ring.ownBudget()
	if slices.ContainsFunc(expired, func(h mesh.Host) bool { return !budget.fitsTakeover(ledgerID(h)) }) {
		m.madeRoomAt = time.Now()
		m.mesh.Compact()
	}
}

// IsRemoved reports whether a host was removed, is not expected back, and has not confirmed since that it has
// dropped its addresses. The host may be forgotten. It takes no lock.
func (m *Manager) IsRemoved(id peer.ID) bool {
	ring := m.cachedRing.Load()
	return ring != nil && ring.removed[ipam.HostID(id)] && !ring.awaited[id]
}

// NoteContact records that a host has connected to the join port.
func (m *Manager) NoteContact(id peer.ID) {
	if !m.IsRemoved(id) {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	maps.DeleteFunc(m.removedContactAt, func(_ peer.ID, at time.Time) bool { return time.Since(at) >= rejoinWindow })
	m.removedContactAt[id] = time.Now()
}

// RemovedHost is what a removed host may still do.
type RemovedHost struct {
	Rejoining bool           // it is back, and needs a tunnel to learn of its removal
	Regranted []netip.Prefix // the only addresses that it may use: those granted since
}

// Removed returns those of the hosts for which IsRemoved is true.
func (m *Manager) Removed(hosts []mesh.Host) map[peer.ID]RemovedHost {
	m.mu.Lock()
	defer m.mu.Unlock()

	out := map[peer.ID]RemovedHost{}
	for _, h := range hosts {
		switch {
		case h.Self || !m.IsRemoved(h.ID):
		case h.Liveness == mesh.Alive || time.Since(m.removedContactAt[h.ID]) < rejoinWindow:
			out[h.ID] = RemovedHost{true, m.cachedRing.Load().Ledger.Regranted(ledgerID(h))}
		default:
			out[h.ID] = RemovedHost{}
		}
	}
	return out
}

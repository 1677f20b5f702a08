package addrspace

import (
	"context"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/payload"
)

// A peer that was away when this host last granted space confirms a state without that grant, and this host would then
// allocate from space that another host uses. So the router records the last grant outside the state file, and a
// possibly stale state is not confirmed until it has that grant. Oplogs replicate in order, so it then has the earlier
// ones too. The wait also ends when the recipient has synced with this host, or has been removed.
//
// An address can still be allocated twice if the first peer to answer is out of date, and one of these is also true:
//
//   - The record is lost or restored too, as when a whole disk is rolled back.
//   - The power fails between a grant and the update of the record, or the record cannot be written.
//   - The recipient has not received the grant itself, and the only host that has it is offline.
//   - The recipient is removed while it still uses the addresses.

// LastGrant returns the last grant that this host has made, for Options.LastGrant, or the zero value.
func (m *Manager) LastGrant() ipam.Grant {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.freshness.lastGrant
}

// lacksLastGrant reports whether the state lacks the last grant, while its recipient may still know of it.
func (f *freshness) lacksLastGrant() bool {
	g := f.lastGrant
	if g.To.IsZero() || f.recipientSynced {
		return false
	}

	// Without a ring, the state cannot have the grant.
	ring, err := f.currentRing()
	if err != nil {
		return true
	}

	to := peer.ID(g.To)
	h, _ := ring.State.Host(to)
	// A recipient that was reset no longer uses the space. Of a forgotten host, only the tombstone is left, which sets
	// Departed.
	wasReset := h.WasReset || ring.wasReset(to)
	removed := wasReset || ring.removed[g.To] || slices.Contains(f.mesh.Keyring().Evicted, to)
	return !removed && !ring.hasOwnGrant(g)
}

// settleLastGrant is called when the state is confirmed. If there is no record, or this host continues without the
// recorded grant, the last one in this host's oplog takes its place.
func (f *freshness) settleLastGrant() {
	f.recipientSynced = false
	ring, err := f.currentRing()
	if err == nil && !f.lastGrant.To.IsZero() && ring.hasOwnGrant(f.lastGrant) {
		return
	}

	f.lastGrant = ipam.Grant{}
	if err != nil {
		return
	}

	// The facts of one oplog are in order, so the last match is the latest grant.
	for _, s := range ring.Folded.Source {
		if s.StoredBy() == f.opts.ID && s.Fact.Kind == ipam.FactGrant && s.Fact.Grant.From == ipam.HostID(f.opts.ID) {
			f.lastGrant = s.Fact.Grant
		}
	}
}

// hasOwnGrant reports whether this host's oplog has one of its grants, or no longer needs it after a compaction. The
// recipient's copy does not count, because it proves nothing about earlier grants.
func (v *ringView) hasOwnGrant(g ipam.Grant) bool {
	written := func(s payload.Source) bool {
		return s.StoredBy() == v.State.Self && s.Fact.Kind == ipam.FactGrant && s.Fact.Grant == g
	}
	return slices.ContainsFunc(v.Folded.Source, written) ||
		v.Ledger.Obsolete(ipam.Fact{By: g.From, Kind: ipam.FactGrant, Grant: g})
}

// syncWithRecipient syncs with the recipient of a missing grant, if it is reachable. If it lacks the grant too, it has
// never used that space.
func (m *Manager) syncWithRecipient(ctx context.Context) {
	m.mu.Lock()
	needsSync := m.refreshStalenessLocked() != "" && m.freshness.lacksLastGrant()
	to := peer.ID(m.freshness.lastGrant.To)
	m.mu.Unlock()
	if h, known := m.mesh.State().Host(to); !needsSync || !known || h.Liveness != mesh.Alive {
		return
	}

	// The timeout is well below statefile.MaxPause. The next sync continues where this one stops.
	ctx, cancel := context.WithTimeout(ctx, 2*pollInterval)
	defer cancel()
	if err := m.mesh.Sync(ctx, to); err != nil {
		m.opts.Log.Debug("cannot sync with the recipient of the last grant; retrying", "peer", to.String(), "err", err)
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.freshness.recipientSynced = true
}

package addrspace

import (
	"cmp"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// The rule for forgetting
//
// To forget a host is to delete its record, its oplog and its place in the keyring, so that it stops counting against
// the mesh's limits. Nothing announces that: each host applies this rule to its own state after every change. It
// forgets another host if 1, 2 and 3 hold, or if that host is half-joined (see halfJoinedHosts) and 3 holds.
//
//  1. The host is a former member (formerHosts): it has departed, or it was removed and has not returned, perhaps
//     so long ago that the checkpoint omits it (lapsedHosts). All members must advertise mesh.FeatureForget, unless
//     only the host's tombstone has arrived here. A removed host is kept while it is expected back (awaitedHosts), or
//     if it lacks mesh.FeatureNameCheck and was not evicted.
//  2. The ledger does not need it (ipam.Ledger.Forgettable). It is not a voter, and owns nothing in the ring or the
//     base. The base has every takeover from or by it, and covers the facts in its oplog. Votes and forced takeovers
//     stay until a checkpoint covers them, so a former voter is not forgotten before that.
//  3. Nothing new can be on its way (mesh.Mesh.ForgetHosts, oplog.Replica.Forget). This host has completed its first
//     sync. The other host is neither alive nor in gossip, and has had no session with this one for a minute. Its oplog
//     has not changed since 1 and 2 were checked, and, unless it has departed, no running sync offers more of it.
//
// A departed host leaves its tombstone, and a removed one its takeover in the base, from which it learns on returning
// that it has lost its space. For ten minutes, the deleted entries are ignored if a slower host sends them. A forgotten
// host may join again like a new one, unless it was evicted.
//
// These alternatives fail:
//
//   - Forgetting obsolete votes without a checkpoint. They return with an absent host, and lead to an earlier base, so
//     an address has two owners.
//   - Letting a base close pending takeovers. A partitioned new owner completes one while --force gives the space to
//     another host, which again makes two owners.
//   - Shortening probation when few voters remain. Short-lived hosts become voters together, vanish, and take the
//     quorum with them.
//   - Pausing removals until pending ones complete. Each takeover waits for a host that died later.
//   - Forgetting by a timer, as Serf does. The oplogs that prove ownership disappear.

// maxAwaited is how many removed hosts that are not ephemeral are still expected back.
const maxAwaited = 8

// awaitedHosts returns the last removed hosts that are not ephemeral. They stay peers, are dialled, and are not
// forgotten, so a laptop finds its way back even if it cannot dial or has missed a rotation.
func (v *ringView) awaitedHosts() map[peer.ID]bool {
	var takeovers []ipam.Takeover
	usesCheckpoints := v.usesCheckpoints()
	for _, h := range v.State.Hosts {
		// Skip a host of which only the record is here. A record without an oplog does not spread, and voters that know
		// different hosts agree on no checkpoint.
		if usesCheckpoints && len(v.State.Logs[h.ID]) == 0 {
			continue
		}
		if o := ledgerID(h); v.removed[o] && h.Record.Ephemeral() == 0 && !h.WasReset {
			t, _ := v.Ledger.LastTakeover(o)
			takeovers = append(takeovers, t)
		}
	}

	slices.SortFunc(takeovers,
		func(x, y ipam.Takeover) int { return cmp.Or(cmp.Compare(y.ID, x.ID), x.From.Compare(y.From)) })
	awaited := map[peer.ID]bool{}
	for _, t := range takeovers[:min(len(takeovers), maxAwaited)] {
		awaited[peer.ID(t.From)] = true
	}
	return awaited
}

// forgettableHosts returns the removed and departed hosts whose oplogs add nothing to the base. The result must not
// depend on the time or on which hosts are reachable, because hosts that disagree keep syncing.
func (v *ringView) forgettableHosts() []peer.ID {
	stored := func(yield func(ipam.HostID, ipam.Fact) bool) {
		for _, s := range v.Folded.Source {
			if !yield(ipam.HostID(s.StoredBy()), s.Fact) {
				return
			}
		}
	}

	return peerIDs(v.Ledger.Forgettable(v.formerHosts(), stored))
}

// formerHosts returns the removed and departed hosts that only the ledger may still need.
func (v *ringView) formerHosts() (former []ipam.HostID) {
	// A member of an older release would send the deleted oplogs back forever, or wait for a host whose departure it
	// has missed.
	hasOldMember := !v.Ledger.HasCheckpoint() && slices.ContainsFunc(v.State.Hosts, func(h mesh.Host) bool {
		return !v.removed[ledgerID(h)] && !h.WasReset && !h.Record.Has(mesh.FeatureForget)
	})

	lapsed := v.lapsedHosts()
	for _, h := range v.State.Hosts {
		// Only the announcement of this host's departure has arrived, because the other hosts have deleted its oplog
		// already. Here it looks like a member that every takeover waits for.
		onlyTombstone := h.WasReset && !v.wasReset(h.ID)
		// A host of an older release must be kept unless it is evicted. On its return, it would connect containers to
		// whichever networks have reused its subnets.
		holdsSubnets := !h.Record.Has(mesh.FeatureNameCheck) && h.Liveness != mesh.Evicted
		writtenOff := (v.removed[ledgerID(h)] || lapsed[h.ID]) && !v.awaited[h.ID] && !h.Self && !holdsSubnets
		if onlyTombstone || (!hasOldMember && (h.WasReset || writtenOff)) {
			former = append(former, ledgerID(h))
		}
	}
	return former
}

// halfJoinedHosts returns the hosts that vanished after their hello: they were never reachable, their oplogs have not
// arrived, and no fact names them. Records spread with oplogs and gossip, so the other voters do not know such a host
// and cannot agree to remove it, while every takeover by this host would wait for it.
func (p *presence) halfJoinedHosts(ring *ringView) (ids []peer.ID) {
	for _, h := range ring.State.Hosts {
		_, met := p.lastUpAt[h.ID]
		if !met && len(ring.State.Logs[h.ID]) == 0 && p.downFor(h) >= deadAfter {
			ids = append(ids, h.ID)
		}
	}
	if len(ids) == 0 {
		return nil
	}

	named := ring.Ledger.Hosts()
	return slices.DeleteFunc(ids, func(id peer.ID) bool {
		_, found := slices.BinarySearchFunc(named, ipam.HostID(id), ipam.HostID.Compare)
		return found
	})
}

// forgottenStandIn returns a stand-in for a host without a record, and reports whether the ledger has its takeover or
// assigns it space. The latter happens if a grant to the host arrives after it was forgotten.
func (m *Manager) forgottenStandIn(ring *ringView, id peer.ID) (mesh.Host, bool) {
	h := mesh.Host{ID: id, Liveness: mesh.Failed}
	if m.mesh.Keyring().HasEvicted(id) {
		h.Liveness = mesh.Evicted
	}
	return h, ring.removed[ipam.HostID(id)] || ring.Ledger.Owns(ipam.HostID(id))
}

package addrspace

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"weft/api"
	"weft/api/routerclient"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
)

// A takeover by majority waits until every other dead host is removed too, and the oplog cannot be
// compacted meanwhile. So the number of hosts that can be removed together is limited.
const (
	entriesToDecide   = 3 // a promise, a vote and a confirmation
	entriesToCarryOut = 2 // the acceptance of the space, and its completion
	// maxLogToRemove leaves room for the base that compacts the oplog afterwards.
	maxLogToRemove = oplog.MaxSnapshot - 256
)

// removalsThatFit returns how many more hosts can be removed before an oplog has limit IPAM entries.
func (v *ringView) removalsThatFit(limit int) int {
	room := limit - v.longestLog - entriesToCarryOut*len(v.pendingTakeovers())
	return max(room, 0) / (entriesToDecide + entriesToCarryOut)
}

// pendingTakeovers returns the takeovers that are decided but not completed.
func (v *ringView) pendingTakeovers() []ipam.Takeover { return v.Ledger.PendingTakeovers() }

// takeoversOf returns the takeovers of a host's space.
func (v *ringView) takeoversOf(id peer.ID) (ts []ipam.Takeover) {
	for _, t := range v.Ledger.Takeovers() {
		if t.From == ipam.HostID(id) {
			ts = append(ts, t)
		}
	}
	return ts
}

// DeadHost is a host that has failed and has not been removed.
type DeadHost struct {
	routerclient.DeadPeer

	id peer.ID
}

// DeadHosts returns the hosts that have been failed for olderThan, which is at least MinAbsence. Hosts
// that announced a stop are not among them. Voters come first, because removing them protects the quorum.
func (m *Manager) DeadHosts(olderThan time.Duration) ([]DeadHost, error) {
	ring, err := m.currentRing()
	if err != nil {
		return nil, errNotJoined
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.presence.recordLiveness(ring.State)
	return m.deadHostsLocked(ring, olderThan), nil
}

// hasFailed reports whether a host is absent without having been stopped, reset or evicted.
func (v *ringView) hasFailed(h mesh.Host) bool {
	missing := h.Liveness == mesh.Failed || h.Liveness == mesh.Unseen
	return missing && !isUp(h) && !v.wasReset(h.ID)
}

// deadHostsLocked returns the hosts that have been down for olderThan, and at least for deadAfter. It leaves out those
// that were stopped, reset, evicted or already removed. Voters come first, because removing them protects the quorum.
// The others follow, the longest absent first. mu is held.
func (m *Manager) deadHostsLocked(ring *ringView, olderThan time.Duration) []DeadHost {
	// The lists are not nil, so that an empty result is [] in JSON.
	voters, others := []DeadHost{}, []DeadHost{}
	voterSet := ring.Ledger.Voters()
	for _, h := range ring.State.Hosts {
		o, absence := ledgerID(h), m.presence.downFor(h)
		if !ring.hasFailed(h) || absence < max(olderThan, deadAfter) || ring.removed[o] {
			continue
		}

		dead := DeadHost{
			Peer:     h.ID.String(),
			Nickname: h.Record.Nickname,
			Seconds:  int64(absence.Seconds()),
			id:       h.ID,
		}
		if slices.Contains(voterSet, o) {
			voters = append(voters, dead)
		} else {
			others = append(others, dead)
		}
	}

	slices.SortStableFunc(others, func(x, y DeadHost) int { return cmp.Compare(y.Seconds, x.Seconds) })
	return append(voters, others...)
}

// RemoveDead implements `weft rmpeer --dead`: it removes the hosts that DeadHosts returns, and waits until their
// addresses are taken over. It returns an error only if it has removed none. After a partial success, the failure is
// part of the result, so that the caller still learns which hosts were removed.
func (m *Manager) RemoveDead(
	ctx context.Context, olderThan time.Duration, force bool,
) (routerclient.RemovedPeers, error) {
	result := routerclient.RemovedPeers{Removed: []routerclient.RemovedPeer{}} // not nil, so that it is [] in JSON
	// A host whose state may be stale could contradict its own earlier votes.
	if m.MayBeStale() {
		return result, errUnconfirmed
	}
	dead, err := m.DeadHosts(olderThan)
	if err != nil {
		return result, err
	}

	// No takeover by vote completes until all dead hosts are removed. So start none unless there is room for all.
	if !force && len(dead) > 0 {
		// The votes take room in the oplog of every voter.
		ring := m.cachedRing.Load()
		if fit := ring.removalsThatFit(maxLogToRemove); len(dead) > fit {
			return result, api.Conflict(
				"if none of them still runs: weft rmpeer --dead --force --older-than "+olderThan.String(),
				"%d hosts are dead, but the oplog only has room to remove %d by majority",
				len(dead), fit)
		}
		// The dead hosts' address blocks take room in this host's oplog.
		if err := m.ensureCapacityForDead(ctx, ring); err != nil {
			return result, err
		}
	}

	done, failure := m.removeAll(ctx, dead, force)
	if len(done) == 0 {
		return result, failure
	}
	result.Removed = done
	if failure != nil {
		result.Error = failure.Error()
	}
	if e, ok := errors.AsType[*api.Error](failure); ok {
		result.Hint = e.HintText
	}
	return result, nil
}

// removeAll takes over from the dead hosts, for `weft rmpeer --dead`. A takeover is first decided by the voters, and
// complete once this host has accepted the addresses. removeAll returns the complete ones. It stops waiting at the
// first failure, and returns that too.
func (m *Manager) removeAll(
	ctx context.Context, dead []DeadHost, force bool,
) (done []routerclient.RemovedPeer, _ error) {
	// Have all takeovers decided before waiting for any, because each waits for the other dead hosts to be removed.
	var decided []*removal
	for _, host := range dead {
		r, err := m.decideRemoval(ctx, host.id, force)
		if err != nil {
			return completedRemovals(m.cachedRing.Load(), decided), err
		}
		if r != nil { // nil: the host needs no removal any more
			decided = append(decided, r)
		}
	}

	// Wait for all together, as long as they make progress.
	ring := m.awaitTakeovers(ctx)
	for i, r := range decided {
		takeover, ok := ring.Ledger.LastTakeover(ledgerID(r.deadHost))
		// A straggler gets its own wait, which allows for members that have yet to notice that the host is dead.
		if ok && ring.Ledger.Pending(takeover) {
			ring = r.awaitCompletion(ctx, ring, takeover)
		}
		// If it is still not complete, give up, but also report the later ones that are.
		if !ok || ring.Ledger.Pending(takeover) {
			return append(done, completedRemovals(ring, decided[i+1:])...), r.explainFailure(ring)
		}
		r.result.IPs = addressesTaken(ring, takeover)
		done = append(done, r.result)
	}
	return done, nil
}

// completedRemovals returns the results of those removals whose takeovers are complete, without waiting for the others.
func completedRemovals(ring *ringView, removals []*removal) (done []routerclient.RemovedPeer) {
	for _, r := range removals {
		if takeover, ok := ring.Ledger.LastTakeover(ledgerID(r.deadHost)); ok && !ring.Ledger.Pending(takeover) {
			r.result.IPs = addressesTaken(ring, takeover)
			done = append(done, r.result)
		}
	}
	return done
}

// decideRemoval starts the takeover of one dead host, and waits until the voters have decided on it. It does not wait
// for the addresses to be accepted, except with force, which needs no other host. The result is nil if the host has
// come back, or was removed or forgotten meanwhile.
func (m *Manager) decideRemoval(ctx context.Context, id peer.ID, force bool) (*removal, error) {
	ring, err := m.currentRing()
	if err != nil {
		return nil, err
	}
	dead := ipam.HostID(id)
	h, known := ring.State.Host(id)
	if !known || isUp(h) || ring.removed[dead] {
		return nil, nil
	}

	// The voters can make only so many decisions in the life of a mesh, and the host's blocks must fit into this oplog.
	if err := ring.checkDecisionsLeft(); err != nil {
		return nil, err
	}
	if err := m.ensureCapacity(ctx, ring, dead); err != nil {
		return nil, err
	}

	// A forced takeover needs no votes, but still takes room in the oplog.
	if force && ring.removalsThatFit(maxLogToRemove) == 0 {
		return nil, api.Conflict(fmt.Sprintf("run the same command again in %v", compactInterval),
			"the oplog has no room for further removals until it is compacted")
	}

	r := m.newRemoval(ring, h, force)
	if err := r.start(ctx, ring, force); err != nil {
		return nil, err
	}
	defer r.withdrawProposal()

	// Wait for the decision. A forced takeover waits for no other host, so also wait until it is complete.
	ring, waitErr := m.awaitRing(ctx, meshTimeout(m.mesh, takeoverTimeout), ring, func(latest *ringView) bool {
		t, _ := latest.Ledger.LastTakeover(dead)
		awaitsCompletion := force && latest.Ledger.Pending(t)
		return latest.removed[dead] && !awaitsCompletion
	})
	if waitErr != nil {
		return nil, r.explainFailure(ring)
	}
	return r, nil
}

// awaitTakeovers waits until all takeovers are completed, or none has been for takeoverTimeout. It returns
// the newest ring.
func (m *Manager) awaitTakeovers(ctx context.Context) *ringView {
	ring := m.cachedRing.Load()
	// Each completed takeover restarts the timeout.
	for left := len(ring.pendingTakeovers()); left > 0; left = len(ring.pendingTakeovers()) {
		var stalled error
		ring, stalled = m.awaitRing(ctx, meshTimeout(m.mesh, takeoverTimeout), ring, func(ring *ringView) bool {
			return len(ring.pendingTakeovers()) < left
		})
		if stalled != nil {
			break
		}
	}
	return ring
}

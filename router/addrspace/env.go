package addrspace

import (
	"maps"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// currentEnv is envLocked for callers that do not hold mu.
func (m *Manager) currentEnv(ring *ringView) ipam.Inputs {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.envLocked(ring)
}

// envLocked returns what the ledger needs to know, besides the oplogs, to choose this host's next votes: which hosts
// are present, and what this host wants decided. The result is a snapshot, and may be used after mu is
// released. mu is held.
func (m *Manager) envLocked(ring *ringView) ipam.Inputs {
	now := time.Now()
	env := m.describeHostsLocked(ring, now)

	// Say whether this host offers to vote and, during `weft reset`, which host succeeds it.
	env.Observer = m.abstainsLocked(ring.Ledger)
	env.Leaving, env.Recipient = m.leaving, ipam.HostID(m.recipient)

	// Two voters that have lately lost a third need a replacement quickly, so a new host may skip its probation. In a
	// TwoHostMesh, which has always had two or has settled at that, it may not.
	lostThirdLately := now.Sub(m.thirdVoterLostAt) <= maxProbation
	env.TwoHostMesh = len(ring.Ledger.Voters()) == 2 && !lostThirdLately

	// A new mesh may wait for several hosts before it divides its range, but goes ahead with fewer once an address is
	// wanted here or on a peer. Such a peer asks every requestInterval, so an older request has lapsed.
	peerIsWaiting := now.Sub(m.demand.peerAskedAt) < 3*requestInterval
	env.AddressWanted = m.demand.isOverdue(now) || peerIsWaiting
	// If --ipalloc-init names those hosts, only the bootstrap host knows the names. It lists the ones that have joined.
	if m.opts.Init.seedNames != nil && ring.State.Genesis.Creator == ring.State.Self {
		env.Seeds, _ = m.opts.Init.resolveSeeds(ring.State)
	}

	m.planNextBase(ring, &env)

	// These are the dead hosts to take over: for `weft rmpeer`, and automatically.
	isRemovable := func(o ipam.HostID) bool { return env.Dead(o) && ring.Ledger.CanTakeOver(o) }
	env.RequestedTakeover = m.proposer.nextTakeover(ring.State.Self, isRemovable)
	env.Expired = m.autoRemovalsLocked(ring)
	return env
}

// planNextBase sets in env the form of the next base, and when it is due. A base is a snapshot of who owns what, on
// which the voters agree so that the oplogs can drop their history. A checkpoint is a base that also drops old
// takeovers. env must describe the hosts already.
func (m *Manager) planNextBase(ring *ringView, env *ipam.Inputs) {
	// All voters must compute the same checkpoint, so leave out the hosts that only this one may have heard of.
	if ring.usesCheckpoints() {
		env.TakeoversToKeep = m.checkpointPolicy.remember
		env.Hosts = ring.withoutBareRecords(*env)
	}

	// Any base shortens a long oplog, but only a checkpoint drops the history of former hosts (ring.worn). Without
	// either reason, BaseAt stays zero, and no base is proposed.
	isCheckpoint := env.TakeoversToKeep > 0
	if ring.longestLog > longLog || (ring.worn && isCheckpoint) {
		env.BaseAt = ring.factsForNextBase()
	}
}

// describeHostsLocked fills in the part of [ipam.Inputs] that says who the members are, and which of them are
// reachable, dead, or too new to vote. The callbacks in the result read only snapshots, so they may be called after mu
// is released. mu is held.
func (m *Manager) describeHostsLocked(ring *ringView, now time.Time) (env ipam.Inputs) {
	// A takeover waits for every host in env.Hosts. So leave out those that have left the mesh, and those that never
	// finished joining, whose records remain for as long as they keep trying.
	halfJoined := m.presence.halfJoinedHosts(ring)
	probation := map[ipam.HostID]bool{}
	for _, h := range ring.State.Hosts {
		id := ledgerID(h)
		probation[id] = m.onProbationLocked(h.ID)
		if !ring.wasReset(h.ID) && !slices.Contains(halfJoined, h.ID) {
			env.Hosts = append(env.Hosts, id)
		}
	}
	// The host that has been reachable longest is the first candidate for a voter's seat.
	slices.SortStableFunc(env.Hosts, m.presence.compareSeniority)

	dead := m.deadSetLocked(ring, now)
	env.Alive = ring.reachable
	env.Dead = func(o ipam.HostID) bool { return dead[o] }
	env.OnProbation = func(o ipam.HostID) bool { return probation[o] }
	env.WasReset = func(o ipam.HostID) bool { return ring.wasReset(peer.ID(o)) }
	// A host that has just joined need not wait before it confirms the takeover of a host that it has never reached.
	env.NeverReached = m.neverReachedLocked(ring)

	// A member that has not heard of an eviction may grant addresses to the evicted host after its takeover. The voters
	// then repeat the takeover automatically, for the hosts in env.Evicted. A host is listed only after it has been
	// gone for takeoverTimeout, which gives the operator's own `weft rmpeer` time to finish first.
	for _, id := range m.mesh.Keyring().Evicted {
		if now.Sub(m.presence.lastSeen(id)) >= takeoverTimeout {
			env.Evicted = append(env.Evicted, ipam.HostID(id))
		}
	}
	return env
}

// deadSetLocked returns which hosts count as dead: those that were reset or evicted, or have been down for deadAfter. A
// host that was only stopped is down, and not dead before that time. mu is held.
func (m *Manager) deadSetLocked(ring *ringView, now time.Time) map[ipam.HostID]bool {
	longUnseen := func(id peer.ID) bool { return now.Sub(m.presence.lastSeen(id)) >= deadAfter }

	// The ledger also names hosts that are no longer members, and so are never up.
	dead := map[ipam.HostID]bool{}
	for _, o := range ring.Ledger.Hosts() {
		dead[o] = ring.wasReset(peer.ID(o)) || longUnseen(peer.ID(o))
	}

	// For a host with a record, its liveness counts too.
	for _, h := range ring.State.Hosts {
		longDown := !h.Self && !isUp(h) && longUnseen(h.ID)
		dead[ledgerID(h)] = ring.wasReset(h.ID) || h.Liveness == mesh.Evicted || longDown
	}
	return dead
}

// neverReachedLocked returns ipam.Inputs.NeverReached, which is nil unless this host has just joined. A host that has
// restarted waits as usual, because takeovers did wait for it. mu is held.
func (m *Manager) neverReachedLocked(ring *ringView) func(ipam.HostID) bool {
	// By then, the hosts that it learned of on joining count as dead.
	if !m.opts.Fresh || time.Since(m.presence.startedAt) >= 2*deadAfter {
		return nil
	}
	met := maps.Clone(m.presence.lastUpAt)
	return func(o ipam.HostID) bool { return met[peer.ID(o)].IsZero() && !ring.reachable(o) }
}

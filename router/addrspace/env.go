package addrspace

import (
	"maps"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// envLocked returns what the ledger needs to know, besides the oplogs, to choose this host's next votes: which hosts
// are present, and what this host wants decided. Each paragraph below fills in independent fields of [ipam.Inputs]. The
// result is a snapshot, and may be used after mu is released. mu is held.
func (sp *Manager) envLocked(ring *ringView) ipam.Inputs {
	now := time.Now()
	env := sp.describeHostsLocked(ring, now)

	// Say whether this host offers to vote and, during `weft reset`, which host succeeds it.
	env.Observer = sp.abstainsLocked(ring.Ledger)
	env.Leaving, env.Recipient = sp.leaving, ipam.HostID(sp.recipient)

	// A mesh that has just lost one of three voters needs a replacement quickly, so a new host may vote without first
	// showing that it stays. TwoHostMesh rules that shortcut out: there are two voters, and no third was lost lately.
	env.TwoHostMesh = len(ring.Ledger.Voters()) == 2 && now.Sub(sp.thirdVoterLostAt) > maxProbation

	// A new mesh may be waiting for several hosts before it divides its range between them. AddressWanted makes it go
	// ahead with fewer, because a container is waiting here or on a peer. Such a peer asks every requestInterval, so an
	// older request has lapsed.
	env.AddressWanted = sp.demand.isOverdue(now) || now.Sub(sp.demand.peerAskedAt) < 3*requestInterval
	// If --ipalloc-init names those hosts, only the bootstrap host knows the names. It lists the ones that have joined.
	if sp.opts.Init.seedNames != nil && ring.State.Genesis.Creator == ring.State.Self {
		env.Seeds, _ = sp.opts.Init.resolveSeeds(ring.State)
	}

	// The voters can agree on a snapshot of who owns what, called a base, so that the oplogs can drop their history. A
	// positive TakeoversToKeep makes the next base a checkpoint, which also drops old takeovers.
	//
	// All voters must compute the same checkpoint, and it depends on env.Hosts. So leave out the removed hosts of which
	// this voter has a record but no oplog: the other voters may never have heard of them.
	if ring.usesCheckpoints() {
		env.TakeoversToKeep = sp.checkpointPolicy.remember
		env.Hosts = ring.withoutBareRecords(env)
	}

	// BaseAt is how many new facts justify another base, and zero means that none is wanted. One is wanted if an oplog
	// is long, or if former hosts have left much history (ring.worn) that a checkpoint can drop.
	if ring.longestLog > longLog || (ring.worn && env.TakeoversToKeep > 0) {
		env.BaseAt = ring.factsForNextBase()
	}

	// These are the dead hosts to take over: for `weft rmpeer`, and automatically.
	isRemovable := func(o ipam.HostID) bool { return env.Dead(o) && ring.Ledger.CanTakeOver(o) }
	env.RequestedTakeover = sp.proposer.nextTakeover(ring.State.Self, isRemovable)
	env.Expired = sp.autoRemovalsLocked(ring)
	return env
}

// describeHostsLocked fills in the part of [ipam.Inputs] that says who the members are, and which of them are
// reachable, dead, or too new to vote. The callbacks in the result read only snapshots, so they may be called after mu
// is released. mu is held.
func (sp *Manager) describeHostsLocked(ring *ringView, now time.Time) (env ipam.Inputs) {
	// A takeover waits for every host in env.Hosts. So leave out those that have left the mesh, and those that never
	// finished joining, whose records remain for as long as they keep trying.
	halfJoined := sp.presence.halfJoinedHosts(ring)
	probation := map[ipam.HostID]bool{}
	for _, h := range ring.State.Hosts {
		id := ledgerID(h)
		probation[id] = sp.onProbationLocked(h.ID)
		if !ring.wasReset(h.ID) && !slices.Contains(halfJoined, h.ID) {
			env.Hosts = append(env.Hosts, id)
		}
	}
	// The host that has been reachable longest is the first candidate for a voter's seat.
	slices.SortStableFunc(env.Hosts, sp.presence.compareSeniority)

	dead := sp.deadSetLocked(ring, now)
	env.Alive = ring.reachable
	env.Dead = func(o ipam.HostID) bool { return dead[o] }
	env.OnProbation = func(o ipam.HostID) bool { return probation[o] }
	env.WasReset = func(o ipam.HostID) bool { return ring.wasReset(peer.ID(o)) }
	// A host that has just joined need not wait before it confirms the takeover of a host that it has never reached.
	env.NeverReached = sp.neverReachedLocked(ring)

	// A member that has not heard of an eviction may grant addresses to the evicted host after its takeover. The voters
	// then repeat the takeover automatically, for the hosts in env.Evicted. A host is listed only after it has been
	// gone for takeoverTimeout, which gives the operator's own `weft rmpeer` time to finish first.
	for _, id := range sp.mesh.Keyring().Evicted {
		if now.Sub(sp.presence.lastSeen(id)) >= takeoverTimeout {
			env.Evicted = append(env.Evicted, ipam.HostID(id))
		}
	}
	return env
}

// deadSetLocked returns which hosts count as dead: those that were reset or evicted, or have been down for deadAfter. A
// host that was only stopped is down, and not dead before that time. mu is held.
func (sp *Manager) deadSetLocked(ring *ringView, now time.Time) map[ipam.HostID]bool {
	longUnseen := func(id peer.ID) bool { return now.Sub(sp.presence.lastSeen(id)) >= deadAfter }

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
func (sp *Manager) neverReachedLocked(ring *ringView) func(ipam.HostID) bool {
	// By then, the hosts that it learned of on joining count as dead.
	if !sp.opts.Fresh || time.Since(sp.presence.startedAt) >= 2*deadAfter {
		return nil
	}
	met := maps.Clone(sp.presence.lastUpAt)
	return func(o ipam.HostID) bool { return met[peer.ID(o)].IsZero() && !ring.reachable(o) }
}

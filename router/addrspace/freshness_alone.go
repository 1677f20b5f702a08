package addrspace

import (
	"fmt"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/router/statefile"
)

// A host that reaches no peer after a reboot, a suspend or a stop allocates from its own space, as in a partition. Its
// state is still unconfirmed, so it neither grants nor votes. If the state does prove stale, only this host's own
// workloads lose their addresses.

const (
	primeAloneHint = "if you are certain that this host's state is up to date: weft prime --alone"
	reachPeerHint  = "make another host of the mesh reachable; or, " + primeAloneHint
	refusedHint    = "the mesh no longer accepts this host; `weft doctor` shows why, and how to rejoin"
)

// isAbsence reports whether the only reason for the staleness is that this host was not running.
func isAbsence(d statefile.Staleness) bool {
	return d == statefile.Rebooted || d == statefile.Away || d == statefile.Asleep
}

// blocksAllocation reports whether the staleness stops allocations from this host's own space.
func (f *freshness) blocksAllocation(d statefile.Staleness) bool {
	return f.allocationBlockage(d) != blockage{}
}

// allocationBlockage explains why a host whose state may be stale must not allocate even from its own space. It is zero
// if the host may. That is normally so if it was merely not running, as after a reboot, and no peer has appeared within
// peerWait: it then acts as in a partition, so that its containers start while the other hosts are off.
func (f *freshness) allocationBlockage(staleness statefile.Staleness) blockage {
	if staleness == "" {
		return blockage{}
	}

	// In these cases, more may be missing than what happened while this host was away, so it must not allocate alone.
	st := f.mesh.State()
	switch {
	case st.CloneWarning != "" || slices.ContainsFunc(st.Notices, isRefusal):
		return blockage{"it was evicted, reset or cloned", refusedHint}
	case st.Genesis.IsZero(): // there is no state for `weft prime --alone` to confirm
		return blockage{
			"this host has lost its state file, or has not joined its mesh yet",
			"make another host of the mesh reachable; if all are gone for good, start over: weft reset --force",
		}
	case f.lacksLastGrant():
		return blockage{
			"it lacks the last grant, to " + hostLabel(st, f.lastGrant.To),
			"start that host; only if it is gone for good, since its addresses may be reused: weft prime --alone",
		}
	case !isAbsence(staleness):
		return blockage{string(staleness), reachPeerHint}
	case st.OwnLogIncomplete:
		return blockage{"it has recovered only part of its oplog from its peers", reachPeerHint}
	}

	// A peer may be up without its router. Its firewall would then not learn that an address has changed hands, and
	// would give the new container the access rights of the old one.
	if i := slices.IndexFunc(st.Hosts, f.seemsUp); i >= 0 {
		return blockage{
			hostLabel(st, ipam.HostID(st.Hosts[i].ID)) + " seems to be up, but its router has not confirmed the state",
			"check that weft is running on that host; or, " + primeAloneHint,
		}
	}

	_, since := f.opts.File.Staleness()
	// No peer seems to be up. A host that knows no other member never has to allocate with an unconfirmed state:
	// confirmIfProven confirms it after a similar wait, unless a member connects that the state is too old to list.
	sole := f.isSoleMember()
	switch {
	case f.opts.Ephemeral && !sole:
		return blockage{"it is ephemeral, so its peers may have removed it", reachPeerHint}
	case sole || time.Since(since) < meshTimeout(f.mesh, peerWait):
		return blockage{reason: fmt.Sprintf("it waits about %v, in case a peer with newer state connects", peerWait)}
	}
	return blockage{}
}

// seemsUp reports whether another host is alive, or has recently sent a packet through its tunnel.
func (f *freshness) seemsUp(h mesh.Host) bool {
	switch {
	case h.Self:
		return false
	case h.Liveness == mesh.Alive:
		return true
	case f.opts.LastReceive == nil:
		return false
	}
	age, received := f.opts.LastReceive(h.ID)
	return received && age < peerWait
}

// isSoleMember reports whether this host is the only current member of the mesh, according to its own state. A state
// that replaces a corrupt file proves nothing.
func (f *freshness) isSoleMember() bool {
	ring, err := f.currentRing()
	if err != nil || f.corruptionMessage() != "" {
		return false
	}
	if slices.ContainsFunc(ring.otherMembers(), func(h mesh.Host) bool { return h.Liveness != mesh.Evicted }) {
		return false
	}

	// A bootstrap host that was given no host to join is alone. The ring is not consulted, because it may not be seeded
	// yet: that needs a confirmed state.
	if ring.State.Genesis.Creator == f.opts.ID && onlySelf(f.opts.Targets, f.mesh.Targets()) {
		return true
	}

	// An incomplete state may list no members either. So every other owner in the ring must be a known host, and this
	// host must have space.
	ownership := ring.Ledger.Ring()
	for _, owner := range ownership.Donors(ipam.HostID(f.opts.ID), ownership.Whole()) {
		if _, known := ring.State.Host(peer.ID(owner)); !known {
			return false
		}
	}
	return len(ring.Ledger.Usable()) > 0
}

// onlySelf reports whether this host was launched without another host to join. given are the launch arguments,
// and states their connection states.
func onlySelf(given []string, states []mesh.Target) bool {
	allSelf := len(states) > 0 &&
		!slices.ContainsFunc(states, func(t mesh.Target) bool { return t.State != mesh.TargetSelf })
	return len(given) == 0 || allSelf
}

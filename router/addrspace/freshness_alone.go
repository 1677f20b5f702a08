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

// allocationBlockage returns why this host must not allocate from its own addresses, or the zero value if it may.
// staleness says why its state may be out of date, and is empty once a peer has confirmed the state.
//
// The aim is that containers start after a reboot while the other hosts are off. So an unconfirmed host may allocate if
// it was merely not running, and no peer has shown any sign of life within peerWait. Manager.mu is held.
func (f *freshness) allocationBlockage(staleness statefile.Staleness) blockage {
	if staleness == "" {
		return blockage{}
	}

	st := f.mesh.State()
	if damage := f.damageBlockage(st, staleness); damage != (blockage{}) {
		return damage
	}

	// A peer may be up without its router. Its firewall would then not learn that an address has changed hands, and
	// would give the new container the access rights of the old one.
	if i := slices.IndexFunc(st.Hosts, f.seemsUp); i >= 0 {
		return blockage{
			hostLabel(st, ledgerID(st.Hosts[i])) + " seems to be up, but its router has not confirmed the state",
			"check that weft is running on that host; or, " + primeAloneHint,
		}
	}

	_, staleSince := f.opts.File.Staleness()
	switch {
	case f.isSoleMember(): // it confirms its own state, in confirmIfProven, which takes about as long as peerWait
		return awaitingPeer
	case f.opts.Ephemeral:
		return blockage{"it is ephemeral, so its peers may have removed it", reachPeerHint}
	case time.Since(staleSince) < meshTimeout(f.mesh, peerWait):
		return awaitingPeer
	}
	return blockage{}
}

var awaitingPeer = blockage{
	reason: fmt.Sprintf("it waits about %v, in case a peer with newer state connects", peerWait),
}

// damageBlockage returns the first sign that more is wrong with this host's state than that the host was not running,
// or the zero value if there is none.
func (f *freshness) damageBlockage(st *mesh.State, staleness statefile.Staleness) blockage {
	switch {
	case st.CloneWarning != "" || slices.ContainsFunc(st.Notices, isRefusal):
		return blockage{"it was evicted, reset or cloned", refusedHint}
	case st.Genesis.IsZero(): // there is no state for `weft prime --alone` to confirm
		return blockage{
			"this host has lost its state file, or has not joined its mesh yet",
			"make another host of the mesh reachable; if all are gone for good, start over: weft reset --force",
		}
	case f.lacksLastGrant(): // the state still lists addresses that this host has given away
		return blockage{
			"it lacks the last grant, to " + hostLabel(st, f.lastGrant.To),
			"start that host; only if it is gone for good, since its addresses may be reused: weft prime --alone",
		}
	case !isAbsence(staleness): // the staleness itself names another cause
		return blockage{string(staleness), reachPeerHint}
	case st.OwnLogIncomplete:
		return blockage{"it has recovered only part of its oplog from its peers", reachPeerHint}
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
	}
	age, received := f.opts.Tunnels.LastReceive(h.ID)
	return received && age < peerWait
}

// isSoleMember reports whether this host is the only current member of its mesh. If so, no peer can have newer state,
// and the host may declare its own up to date. The answer comes from that same state, so it is false if the state may
// be incomplete, as when it replaces a corrupt file.
func (f *freshness) isSoleMember() bool {
	ring, err := f.currentRing()
	if err != nil || f.corruptionMessage() != "" {
		return false
	}
	if slices.ContainsFunc(ring.otherMembers(), isNotEvicted) {
		return false
	}

	// The state lists no other member. That is credible if this host created the mesh, and was launched with no address
	// to dial but its own. Such a host may own nothing yet, because it takes the range only once its state is
	// confirmed.
	if ring.State.Genesis.Creator == f.opts.ID && onlySelf(f.opts.Targets, f.mesh.Targets()) {
		return true
	}

	// Any other host may simply not have received the members' records yet. So require two signs that it has. First, it
	// has a record of each other owner of addresses (Donors), which is then a former member. Second, it has addresses
	// of its own, which a host that is still joining has not.
	ownership := ring.ownership()
	for _, owner := range ownership.Donors(ipam.HostID(f.opts.ID), ownership.Whole()) {
		if _, known := ring.State.Host(peer.ID(owner)); !known {
			return false
		}
	}
	return ring.hasUsableSpace()
}

// onlySelf reports whether this host was launched without another host to join. given are the launch arguments,
// and states their connection states.
func onlySelf(given []string, states []mesh.Target) bool {
	allSelf := len(states) > 0 &&
		!slices.ContainsFunc(states, func(t mesh.Target) bool { return t.State != mesh.TargetSelf })
	return len(given) == 0 || allSelf
}

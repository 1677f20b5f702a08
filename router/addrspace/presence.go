package addrspace

import (
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// presence records when the other hosts were reachable, since this router started. Manager.mu guards it.
type presence struct {
	startedAt time.Time // of this router
	// when this router first heard of a host; zero: at its first recordLiveness
	learnedAt      map[peer.ID]time.Time
	lastUpAt       map[peer.ID]time.Time // when a host was last up
	reachableSince map[peer.ID]time.Time // for reachable hosts: since when, without interruption
	wasUp          map[peer.ID]bool      // whether a host was up at the last call of recordLiveness
}

// isUp reports whether a host's router or at least its tunnel answers, so that its workloads may use their addresses.
// A host whose router is down stays Alive, but it is Unseen if this router has restarted since.
func isUp(h mesh.Host) bool {
	return h.Liveness == mesh.Alive || h.RouterDown
}

func isAlive(h mesh.Host) bool { return h.Liveness == mesh.Alive }

func isNotEvicted(h mesh.Host) bool { return h.Liveness != mesh.Evicted }

// lastSeen returns when a host was last up. If it never was, that is when this router first heard of
// it: a host that has only just joined has not been absent for long.
func (p *presence) lastSeen(id peer.ID) time.Time {
	if t, ok := p.lastUpAt[id]; ok {
		return t
	}
	if t := p.learnedAt[id]; !t.IsZero() {
		return t
	}
	return p.startedAt
}

// downFor returns for how long a host has been down; 0: it is up.
func (p *presence) downFor(h mesh.Host) time.Duration {
	if h.Self || isUp(h) {
		return 0
	}
	return time.Since(p.lastSeen(h.ID))
}

// compareSeniority orders reachable hosts by how long they have been reachable, the longest first.
func (p *presence) compareSeniority(x, y ipam.HostID) int {
	return p.reachableSince[peer.ID(x)].Compare(p.reachableSince[peer.ID(y)])
}

// recordLiveness notes, at each reconciliation, the times from which this host measures the absence or presence of the
// others:
//
//	lastUpAt         its router or at least its tunnel answered; it counts as dead some time after that
//	learnedAt        this router first heard of it; this replaces lastUpAt if it was never up
//	reachableSince   the mesh has considered it alive since then; it may become a voter some time later
func (p *presence) recordLiveness(st *mesh.State) {
	now := time.Now()
	firstHeard := now
	if p.learnedAt == nil { // the first call
		p.learnedAt = map[peer.ID]time.Time{}
		p.lastUpAt = map[peer.ID]time.Time{}
		p.reachableSince = map[peer.ID]time.Time{}
		p.wasUp = map[peer.ID]bool{}
		firstHeard = time.Time{} // zero stands for the start of this router, which knew these hosts already
	}

	for _, h := range st.Hosts {
		if _, known := p.learnedAt[h.ID]; !known {
			p.learnedAt[h.ID] = firstHeard
		}

		// A host that has gone down since the previous call counts as up until now. That call may have been long ago,
		// and dating the absence from then could declare the host dead too early.
		if isUp(h) || p.wasUp[h.ID] {
			p.lastUpAt[h.ID] = now
		}
		p.wasUp[h.ID] = isUp(h)

		if h.Liveness != mesh.Alive {
			delete(p.reachableSince, h.ID)
		} else if p.reachableSince[h.ID].IsZero() {
			p.reachableSince[h.ID] = now
		}
	}

	// Clean up only occasionally, because this runs at every reconciliation.
	if len(p.learnedAt) > 2*len(st.Hosts) {
		p.dropForgotten(st)
	}
}

// dropForgotten removes the hosts that st no longer has.
func (p *presence) dropForgotten(st *mesh.State) {
	for id := range p.learnedAt {
		if _, known := st.Host(id); !known {
			delete(p.learnedAt, id)
			delete(p.lastUpAt, id)
			delete(p.reachableSince, id)
			delete(p.wasUp, id)
		}
	}
}

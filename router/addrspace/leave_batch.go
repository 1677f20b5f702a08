package addrspace

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// Each subnet that was ever used leaves the first host a few blocks, so it can own more than an oplog has room for. A
// reset therefore hands them over in batches, between which the oplogs are compacted. A batch consists of ordinary
// grants, so the handover may end after any batch, and leaves a host that owns less.
const (
	// maxBatch is how many blocks are granted or accepted at once.
	maxBatch = 256
	// entriesToAccept is the most entries that the recipient writes for a block.
	entriesToAccept = 3
	// maxLogForBatch is the number of IPAM entries in an oplog above which a further batch must wait.
	maxLogForBatch = maxLogToAccept - entriesToAccept*maxBatch
	// batchTimeout is how long a reset waits for the acceptance of a batch, and for the compaction after it.
	batchTimeout = time.Minute
)

// nextBatch returns up to maxBatch of the grants. It takes the largest, so that a handover that stalls leaves few
// addresses behind. It may reorder grants.
func nextBatch(grants []ipam.Grant) []ipam.Grant {
	if len(grants) <= maxBatch {
		return grants
	}
	slices.SortStableFunc(grants, func(a, b ipam.Grant) int { return cmp.Compare(a.Prefix.Bits(), b.Prefix.Bits()) })
	return grants[:maxBatch]
}

// dueGrants returns the waiting grants to accept now: one batch, or none if this host's oplog has no room for it. More
// than a batch may be waiting, because releases up to 0.9.0 grant all their blocks at once.
func (v *ringView) dueGrants() []ipam.Grant {
	waiting := v.Ledger.UnacceptedGrants()
	if len(waiting) > maxBatch && countRingEntries(v.State) > maxLogForBatch {
		return nil
	}

	// Leave the room that this host's pending takeovers need.
	due := nextBatch(waiting)
	if len(due) > 0 && !v.ownBudget().canSpare(entriesToAccept*len(due)) {
		return nil
	}
	return due
}

// awaitFirstBatch waits until this host, which is leaving the mesh, may start to give its address blocks to the host
// to. Each block takes room in the oplogs, which an earlier reset may have filled, and which only a compaction frees.
// If there is no room within batchTimeout, the error tells the operator how to reclaim the blocks.
func (r *Reset) awaitFirstBatch(ctx context.Context, to peer.ID) error {
	blocksLeft := 0
	err := r.awaitCondition(ctx, meshTimeout(r.mesh, batchTimeout), func() bool {
		ring, err := r.currentRing()
		if err != nil {
			return true // stop waiting; grantBatch comes next, and reports this error
		}
		blocksLeft = len(ring.Ledger.Usable())
		return ring.mayStartHandover(to, blocksLeft)
	})
	if err != nil {
		return r.recordStall(blocksLeft)
	}
	return nil
}

// mayStartHandover reports whether this host may start to give so many blocks to the host to, at most maxBatch at a
// time. Oplogs can be compacted only while a majority of the voters is reachable.
func (v *ringView) mayStartHandover(to peer.ID, blocks int) bool {
	switch {
	case blocks == 0:
		return true
	case blocks > maxBatch:
		// It takes several batches, with compactions in between that write to other hosts' oplogs too.
		return v.hasRoomForBatch()
	case v.hasQuorum():
		// If the one batch does not fit now, the recipient accepts it after the next compaction. Waiting for that here
		// would keep hosts from leaving a mesh whose history is too long to compact.
		return true
	}
	// No compaction will come, so the batch must fit into the recipient's oplog as it is.
	return ringEntriesIn(v.State.Logs[to])+entriesToAccept*blocks <= maxLogToAccept
}

// recordStall records that the handover ends with so many blocks left, and returns its error.
func (r *Reset) recordStall(left int) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.blocksToHandOver = left
	return fmt.Errorf("the handover stalled with %d ranges left, which `weft rmpeer %v` reclaims", left, r.opts.ID)
}

// awaitBatch waits until a batch is accepted and, if more is to come, until this host may grant it and all reachable
// hosts have room for it. A recipient is thus never sent more than it can accept, which releases up to 0.9.0 do not
// survive.
func (r *Reset) awaitBatch(ctx context.Context, sent batch) error {
	return r.awaitCondition(ctx, meshTimeout(r.mesh, batchTimeout), func() bool {
		ring, err := r.currentRing()
		if err != nil || !ring.allAccepted(sent.grants) {
			return false
		}
		return sent.blocksLeft == 0 || (ring.hasRoomForBatch() && !r.MayBeStale())
	})
}

// allAccepted reports whether each grant has been accepted, or is covered by the base.
func (v *ringView) allAccepted(grants []ipam.Grant) bool {
	accepted := map[ipam.Grant]bool{}
	for _, f := range v.Folded.Facts {
		if f.Kind == ipam.FactAccept {
			accepted[f.Grant] = true
		}
	}

	return !slices.ContainsFunc(grants, func(g ipam.Grant) bool {
		return !accepted[g] && !v.Ledger.Obsolete(ipam.Fact{By: g.From, Kind: ipam.FactGrant, Grant: g})
	})
}

// hasRoomForBatch reports whether no reachable host's oplog is too long for another batch. Besides the donor and the
// recipient, that concerns the voters, which write each base. The oplog of an absent host cannot shrink.
func (v *ringView) hasRoomForBatch() bool {
	return !slices.ContainsFunc(v.State.Hosts, func(h mesh.Host) bool {
		return v.reachable(ledgerID(h)) && ringEntriesIn(v.State.Logs[h.ID]) > maxLogForBatch
	})
}

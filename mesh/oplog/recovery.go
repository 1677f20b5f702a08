package oplog

import (
	"cmp"
	"slices"
	"time"

	"weft/peer"
)

// Recovery restores entries that this host wrote but no longer has, because its disk was lost or restored or
// because a clone wrote them. It holds the epochs of this host's oplog that peers have sent, and those opened
// since startup, which peers may still send. The next epoch incorporates their entries.
//
// Epochs are retained afterwards, so that the rest of a partial epoch and repeated entries are recognized.
type Recovery struct {
	replica         *Replica
	openNumber      uint64                     // the epoch opened since startup; 0: none yet
	recovered       map[uint64]*recoveredEpoch // by number; at most maxRecovered
	tick            uint64                     // counts received entries, including repeated ones
	deliveringSyncs map[uint64]int             // by epoch, the running syncs that have delivered new entries

	partialPeers map[peer.ID]uint64 // by peer, the partial epoch that it holds and this host lacks
	mergePartial bool               // the next epoch must incorporate the partial epochs
	confirmedAt  time.Time          // when a peer had sent everything it holds; zero: not yet
	confirmFrom  time.Time          // messages received before this time may be stale

	recoveryCount  int       // the number of epochs opened to recover entries
	lastRecoveryAt time.Time // when the last of them was opened
}

const (
	maxRecovered = 8

	// PartialPatience is how long this host waits for the rest of a partial epoch below its own, once a peer
	// has sent everything it holds. By then, any sync that could deliver the rest has finished; the sender
	// may be gone, or may be replaying one old entry. For a higher epoch the wait is unlimited, since it
	// proves that entries are missing here.
	PartialPatience = 2 * time.Minute

	// ReconfirmDelay is the maximum age of a message that arrives after Reconfirm is called.
	ReconfirmDelay = 2 * time.Second
)

// RecoveryState describes how complete this host's copy of its own oplog is.
type RecoveryState int

// The states, in the usual order after a lost disk.
const (
	Unconfirmed  RecoveryState = iota // no peer has yet sent everything it holds of the oplog
	Receiving                         // peers hold more entries and are sending them
	MergePending                      // received entries must be incorporated by a new epoch
	Confirmed                         // this host has everything that a peer holds
)

// State returns how complete this host's copy of its own oplog is.
func (r *Recovery) State(now time.Time) RecoveryState {
	waitIsOver := !r.confirmedAt.IsZero() && now.Sub(r.confirmedAt) >= PartialPatience
	syncing := len(r.deliveringSyncs) > 0
	noRoom := len(r.recovered) >= maxRecovered
	partial, higherPartial := r.hasPartial()
	expectsMore := higherPartial || (!waitIsOver && (partial || syncing))

	switch lacks := r.NeedsMerge(); {
	// A new epoch waits for the running syncs, to take in all that they bring, unless room or time has run out.
	case lacks && (!syncing || noRoom || waitIsOver):
		return MergePending
	case lacks || expectsMore:
		return Receiving
	case r.confirmedAt.IsZero():
		return Unconfirmed
	}
	return Confirmed
}

// NeedsEpoch reports whether to open a new epoch now.
func (r *Recovery) NeedsEpoch(now time.Time) bool {
	return r.mergePartial || r.State(now) == MergePending
}

// NeedsMerge reports whether peers have sent something that this host's oplog must incorporate: a complete epoch
// that is higher or has facts missing here, or this host's departure. The departure counts even from a
// partial epoch, since a peer that holds only the tombstone cannot send more.
func (r *Recovery) NeedsMerge() bool {
	if r.PeersAreAhead() {
		return true
	}

	own := r.effectiveEpoch()
	for n, e := range r.recovered {
		switch {
		case !e.hasUnmerged():
		case e.isComplete() && (n >= r.openNumber || own == nil || !e.coveredBy(own)):
			// Peers would prefer this epoch to the open one, or would block the open one for lack of its facts.
			return true
		case own != nil && own.departure == nil && e.hasDeparture():
			return true
		}
	}
	return false
}

// PeersAreAhead reports whether peers hold more entries of the open epoch than this host. New entries would reuse their
// sequence numbers.
func (r *Recovery) PeersAreAhead() bool { return r.openNumber != 0 && r.recovered[r.openNumber] != nil }

func (r *Recovery) effectiveEpoch() *epoch {
	if f := r.replica.feeds[r.replica.self]; f != nil {
		return f.effective
	}
	return nil
}

// Receive takes an entry that this host wrote but no longer has, as after a restore from a backup, and that a peer has
// sent back. It keeps the entry for the next epoch, or edition, of this host's oplog, and reports whether it is new.
//
// The entry may even belong to the epoch that this host is writing, if a virtual machine was restored with its memory.
// PeersAreAhead then tells the caller to stop writing to that epoch.
func (r *Recovery) Receive(proven VerifiedEntry, origin Origin) (isNew bool) {
	// Gossip repeats entries of earlier epochs, which is no sign of a loss.
	oldGossip := proven.Epoch < r.openNumber && origin.Source == FromGossip
	// Peers refuse an epoch with such a snapshot, so none relies on it.
	oversized := proven.header != nil && proven.header.Snapshot > MaxSnapshot
	if oldGossip || oversized {
		return false
	}

	recovered := r.recovered[proven.Epoch]
	if recovered == nil {
		recovered = r.trackEpoch(proven.Epoch)
		if recovered == nil {
			return false // all maxRecovered places hold epochs that are still needed
		}
	}

	// Mark the epoch as recently used, for trackEpoch's choice of which one to drop.
	r.tick++
	recovered.lastTick = r.tick
	if !recovered.receive(proven, origin.Peer) {
		return false
	}

	// The sync may bring more entries, so the next epoch should wait for it. It is counted once per epoch, until
	// EndSync.
	if origin.Source == FromSync && !origin.Request.recoveredEpochs[proven.Epoch] {
		origin.Request.recoveredEpochs[proven.Epoch] = true
		r.deliveringSyncs[proven.Epoch]++
	}
	return true
}

// EndSync must be called after every sync, even a failed one. It reports whether the sync delivered
// entries of this host's oplog.
func (r *Recovery) EndSync(req *Request) (delivered bool) {
	delivered = len(req.recoveredEpochs) > 0
	for n := range req.recoveredEpochs {
		r.deliveringSyncs[n]--
		if r.deliveringSyncs[n] == 0 {
			delete(r.deliveringSyncs, n)
		}
	}
	clear(req.recoveredEpochs)
	return delivered
}

// trackEpoch adds an epoch of this host's oplog to r.recovered, where the entries that peers send of it are collected.
// At the limit, it evicts another epoch, or returns nil if none can go.
func (r *Recovery) trackEpoch(number uint64) *recoveredEpoch {
	if len(r.recovered) >= maxRecovered {
		victim := r.pickEpochToEvict()
		if victim == nil {
			return nil
		}
		delete(r.recovered, victim.number)
	}

	e := &recoveredEpoch{epoch: *newEpoch(number), sources: make(map[peer.ID]bool)}
	// The effective epoch starts with the local entries, so that only further or different ones count as new.
	if own := r.effectiveEpoch(); own != nil && own.number == number {
		e.epoch = own.clone()
	}
	r.recovered[number] = e
	return e
}

// pickEpochToEvict returns the recovered epoch that is missed least, or nil. It never picks this host's effective
// epoch, or one that has arrived without gaps and has entries that a new epoch must still take in.
func (r *Recovery) pickEpochToEvict() *recoveredEpoch {
	own := r.effectiveEpoch()
	var idlestSpare, lowestPartial *recoveredEpoch
	for number, e := range r.recovered {
		switch {
		case own != nil && number == own.number:
		case e.isMerged() || e.isRedundant(own):
			// The epoch adds nothing to this host's oplog, so it is the first choice.
			if idlestSpare == nil || e.lastTick < idlestSpare.lastTick {
				idlestSpare = e
			}
		case e.isPartial():
			// Peers will send these entries again.
			if lowestPartial == nil || number < lowestPartial.number {
				lowestPartial = e
			}
		}
	}
	return cmp.Or(idlestSpare, lowestPartial)
}

// hasPartial reports whether any epoch is partial, and whether a partial epoch is higher than the open one.
func (r *Recovery) hasPartial() (some, higher bool) {
	for n, e := range r.recovered {
		if e.isPartial() {
			some, higher = true, higher || n > r.openNumber
		}
	}
	return some, higher
}

// Bytes returns the total size of the entries held.
func (r *Recovery) Bytes() (n int) {
	for _, e := range r.recovered {
		n += e.size()
	}
	return n
}

// Holdings is what a peer has shown of the oplogs that it holds.
type Holdings struct {
	SameRoot bool   // its root hash equals this host's
	Digest   []Head // its digest, if the roots differ
}

// Confirm records that a peer has sent everything it holds. The local oplog is confirmed if it has everything the peer
// holds of it. A peer that does not know this host, or that has part of an epoch missing here, confirms nothing. first
// reports whether this call has changed the oplog from unconfirmed to confirmed.
func (r *Recovery) Confirm(from peer.ID, theirs Holdings, now time.Time) (first bool) {
	if !r.hasAllOf(from, theirs) {
		return false
	}
	r.dropPartial(from)
	if !r.confirmedAt.IsZero() || now.Before(r.confirmFrom) {
		return false
	}
	r.confirmedAt = now
	return true
}

// Reconfirm marks the oplog unconfirmed until a peer has again sent everything it holds.
func (r *Recovery) Reconfirm(now time.Time) {
	r.confirmedAt, r.confirmFrom = time.Time{}, now.Add(ReconfirmDelay)
}

// hasAllOf reports whether this host has everything that a peer's digest shows of this host's own oplog. It also
// records whether that peer holds a pending epoch that this host lacks.
func (r *Recovery) hasAllOf(from peer.ID, theirs Holdings) bool {
	// Root hashes omit partial epochs. But they show that the peer has this host's open epoch, which has replaced all
	// lower ones there. Hosts with equal roots swap no digests, so nothing else would show that.
	if theirs.SameRoot {
		partial, found := r.partialPeers[from]
		return !found || partial < r.openNumber
	}

	i := slices.IndexFunc(theirs.Digest, func(k Head) bool { return k.Author == r.replica.self })
	if i < 0 {
		return false
	}

	mark := theirs.Digest[i]
	if mark.Pending != 0 && !r.findOwnEpoch(mark.Pending).holdsUpTo(mark.PendingCount) {
		if len(r.partialPeers) < MaxAuthors {
			r.partialPeers[from] = mark.Pending
		}
		return false
	}
	delete(r.partialPeers, from)

	if mark.Epoch == 0 {
		return true
	}
	ep := r.findOwnEpoch(mark.Epoch)
	return ep.holdsUpTo(mark.Seq) && hashChain(ep.entries[:mark.Seq]) == mark.Sum
}

// findOwnEpoch returns an epoch of this host's own oplog, preferably as recovered from peers, or nil.
func (r *Recovery) findOwnEpoch(number uint64) *epoch {
	if recovered := r.recovered[number]; recovered != nil {
		return &recovered.epoch
	}
	if own := r.effectiveEpoch(); own != nil && own.number == number {
		return own
	}
	return nil
}

// dropPartial is called when a peer has sent everything it holds. If it sent part of an epoch earlier, it has since
// lost that epoch and will not send the rest. The entries received so far are first merged into this host's oplog,
// and then dropped. Epochs that a running sync is still delivering are kept.
func (r *Recovery) dropPartial(from peer.ID) {
	own := r.effectiveEpoch()
	for n, e := range r.recovered {
		switch {
		// The epoch is the open one, has no gaps, did not come from this peer, or may still be completed.
		case n == r.openNumber || !e.isPartial() || !e.sources[from] || r.deliveringSyncs[n] > 0:
		// It may have something that this host's oplog lacks, so the next epoch must take it in first.
		case own == nil, e.hasUnmerged() && !e.coveredBy(own):
			r.mergePartial = true
		case e.isComplete():
			// The snapshot is complete, so only the entries after the gap are dropped.
			clear(e.afterGap)
			e.afterGapBytes = 0
		default:
			delete(r.recovered, n)
		}
	}
}

// Recovery happens once or twice in a host's lifetime. Repeated recovery means that a clone is writing the
// same oplog, with each copy opening an epoch above the other's.
const (
	FreeRecoveries = 3                // recoveries allowed before the first pause
	RecoveryPause  = 10 * time.Second // the first pause, which then doubles up to five times
)

// Pause returns how long to wait before opening an epoch to recover entries. Epochs opened for other reasons
// never wait. again reports that recovery keeps recurring.
func (r *Recovery) Pause(now time.Time) (wait time.Duration, again bool) {
	if !r.NeedsMerge() || r.recoveryCount < FreeRecoveries {
		return 0, false
	}
	return max(0, r.lastRecoveryAt.Add(RecoveryPause<<min(r.recoveryCount-FreeRecoveries, 5)).Sub(now)), true
}

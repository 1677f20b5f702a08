package oplog

import (
	"bytes"
	"errors"
	"maps"
	"slices"

	"weft/peer"
)

// recoveredEpoch is an epoch of this host's own oplog, as received from peers. A sync delivers its entries in order,
// and gossip in any order.
type recoveredEpoch struct {
	epoch
	// duplicates are further entries for sequence numbers that this host has used twice.
	duplicates    []Entry
	sources       map[peer.ID]bool // peers that sent its entries; at most maxRecoverySources
	lastTick      uint64           // Recovery.tick when the last entry arrived
	version       int              // counts new entries
	mergedVersion int              // the version that was last merged into a new epoch
}

const maxRecoverySources = 64

// receive adds an entry from a peer, and reports whether it is new.
func (e *recoveredEpoch) receive(p VerifiedEntry, from peer.ID) (isNew bool) {
	if len(e.sources) < maxRecoverySources {
		e.sources[from] = true
	}

	countBefore := len(e.entries)
	bufferedBefore := e.afterGapBytes
	err := e.add(p, &Change{})
	switch {
	case errors.Is(err, ErrFork):
		// This host has used the sequence number twice, as after a restore from a snapshot. Both entries may be facts,
		// so both are kept.
		same := func(o Entry) bool { return bytes.Equal(o.raw, p.raw) }
		if len(e.duplicates) >= maxLogEntries || slices.ContainsFunc(e.duplicates, same) {
			return false
		}
		e.duplicates = append(e.duplicates, p.Entry)
	case err != nil, len(e.entries) == countBefore && e.afterGapBytes == bufferedBefore:
		return false
	}

	e.version++
	return true
}

// isMerged reports whether the epoch is complete and a new epoch has all its entries.
func (e *recoveredEpoch) isMerged() bool { return !e.hasUnmerged() && !e.isPartial() }

// hasUnmerged reports whether entries have arrived that no new epoch of this host has taken in yet.
func (e *recoveredEpoch) hasUnmerged() bool { return e.version != e.mergedVersion }

// isRedundant reports whether the epoch is complete and adds nothing to this host's oplog. Any former member can
// replay such an epoch.
func (e *recoveredEpoch) isRedundant(own *epoch) bool {
	return own != nil && e.number < own.number && !e.isPartial() && e.coveredBy(own)
}

func (e *recoveredEpoch) isPartial() bool { return !e.isComplete() || len(e.afterGap) > 0 }

// hasDeparture reports whether the epoch records this host's permanent departure from the mesh.
func (e *recoveredEpoch) hasDeparture() bool {
	leaves := func(o Entry) bool { return o.Kind == KindDepart }
	return e.departure != nil || slices.ContainsFunc(e.duplicates, leaves) ||
		slices.ContainsFunc(slices.Collect(maps.Values(e.afterGap)), leaves)
}

// allEntries returns every entry, including duplicates and those after a gap.
func (e *recoveredEpoch) allEntries() []Entry {
	entries := slices.Concat(e.entries, e.duplicates)
	for _, seq := range slices.Sorted(maps.Keys(e.afterGap)) {
		entries = append(entries, e.afterGap[seq])
	}
	return entries
}

func (e *recoveredEpoch) coveredBy(later *epoch) bool {
	return (later.departure != nil || !e.hasDeparture()) && e.epoch.coveredBy(later) && later.hasFacts(e.duplicates) &&
		later.hasFacts(slices.Collect(maps.Values(e.afterGap)))
}

// size returns the total size of the entries in bytes.
func (e *recoveredEpoch) size() (n int) {
	for _, o := range e.duplicates {
		n += len(o.raw)
	}
	return n + e.bytes + e.afterGapBytes
}

// clone returns a copy of the epoch that shares the entries' data.
func (ep *epoch) clone() epoch {
	c := *ep
	c.entries, c.factSums = ep.sharedEntries(), maps.Clone(ep.factSums)
	c.afterGap, c.afterGapBytes = make(map[uint64]Entry), 0
	return c
}

// holdsUpTo reports whether the epoch has the first seq entries; ep may be nil.
func (ep *epoch) holdsUpTo(seq uint64) bool {
	return ep != nil && ep.isComplete() && ep.forkProof == nil && seq <= uint64(len(ep.entries))
}

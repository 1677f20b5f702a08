package oplog

import (
	"bytes"
	"crypto/sha256"
)

// epoch holds the entries received so far of one epoch of an oplog. An epoch is a run of entries, numbered from 1, that
// starts with a snapshot of its author's state and replaces the earlier epochs.
type epoch struct {
	number      uint64
	snapshotLen uint32  // number of entries in the snapshot; 0 until the header arrives
	entries     []Entry // sequence numbers 1 to n; append-only, so that prefixes can be shared
	bytes       int
	chainSum    [32]byte // SHA-256 chain over entries
	// factSums holds the hashes of the facts in entries. It keeps the comparison with an old epoch cheap, because any
	// member can replay old epochs.
	factSums      map[uint64]bool
	afterGap      map[uint64]Entry // by sequence number
	afterGapBytes int              // bytes of those
	lastUsedTick  uint64           // feed.tick when the last entry arrived
	// blocked means that the epoch lacks facts of a lower one. A new fact clears it, which forces another check.
	blocked   bool
	departure *Entry // the author's departure, if it is among entries
	// forkProof proves a fork: the author signed it, but entries has a different entry with the same sequence number.
	forkProof *Entry
}

func newEpoch(number uint64) *epoch {
	return &epoch{number: number, factSums: make(map[uint64]bool), afterGap: make(map[uint64]Entry)}
}

// add stores a verified entry, and records in change the entries that become contiguous. An entry after a gap is
// buffered until the gap closes.
func (ep *epoch) add(proven VerifiedEntry, change *Change) error {
	n := uint64(len(ep.entries))
	switch {
	case proven.Seq <= n:
		// The sequence number is taken. A different entry there proves that the author has forked its oplog.
		if !bytes.Equal(ep.entries[proven.Seq-1].raw, proven.raw) {
			if ep.forkProof == nil {
				ep.forkProof = &proven.Entry
			}
			return ErrFork
		}
		return nil
	case proven.Seq > maxLogEntries || ep.bytes+len(proven.raw) > maxLogBytes:
		return ErrQuota
	case proven.Seq > n+1:
		// If the buffer is full, the entry is dropped, and a later sync delivers it again.
		if len(ep.afterGap) >= maxAfterGap {
			return nil
		}
		ep.afterGapBytes += len(proven.raw) - len(ep.afterGap[proven.Seq].raw)
		ep.afterGap[proven.Seq] = proven.Entry
		return nil
	}

	if proven.header != nil {
		ep.snapshotLen = proven.header.Snapshot
	}
	ep.appendInOrder(proven.Entry, change)

	// The entry may have closed a gap.
	for {
		e, ok := ep.afterGap[uint64(len(ep.entries))+1]
		if !ok || ep.bytes+len(e.raw) > maxLogBytes {
			return nil
		}
		delete(ep.afterGap, e.Seq)
		ep.afterGapBytes -= len(e.raw)
		ep.appendInOrder(e, change)
	}
}

func (ep *epoch) appendInOrder(e Entry, change *Change) {
	ep.entries = append(ep.entries, e)
	ep.bytes += len(e.raw)
	ep.chainSum = sha256.Sum256(append(ep.chainSum[:], e.raw...))

	switch e.Kind {
	case KindIPAM:
		ep.blocked = false
		ep.factSums[factSum(e)] = true
	case KindDepart:
		ep.departure = &e
	}
	change.addNew(e)
}

// sharedEntries returns the entries up to the first gap. The caller may retain the slice but must not modify it.
func (ep *epoch) sharedEntries() []Entry { return ep.entries[:len(ep.entries):len(ep.entries)] }

// hasEntry reports whether an entry is in the epoch; ep may be nil.
func (ep *epoch) hasEntry(e Entry) bool {
	return ep != nil && e.Seq <= uint64(len(ep.entries)) && bytes.Equal(ep.entries[e.Seq-1].raw, e.raw)
}

// isComplete reports whether the whole snapshot has arrived.
func (ep *epoch) isComplete() bool {
	return ep.snapshotLen > 0 && uint32(len(ep.entries)) >= ep.snapshotLen
}

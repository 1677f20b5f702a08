package oplog

import (
	"bytes"
	"crypto/sha256"
)

// epoch holds the entries received so far of one epoch of an oplog.
type epoch struct {
	number   uint64
	snapshot uint32  // number of entries in the snapshot; 0 until the header arrives
	entries  []Entry // sequence numbers 1 to n; append-only, so that prefixes can be shared
	bytes    int
	sum      [32]byte // SHA-256 chain over entries
	// grants holds the hashes of the grants in entries. It keeps the comparison with an old epoch cheap, because any
	// member can replay old epochs.
	grants        map[uint64]bool
	afterGap      map[uint64]Entry // by sequence number
	afterGapBytes int              // bytes of those
	touched       uint64           // feed.tick when the last entry arrived
	// blocked means that the epoch lacks grants of a lower one. A new grant clears it, which forces another check.
	blocked  bool
	departed *Entry // the author's departure, if it is among entries
	// fork proves a fork: the author signed it, but entries has a different entry with the same sequence number.
	fork *Entry
}

func newEpoch(number uint64) *epoch {
	return &epoch{number: number, grants: make(map[uint64]bool), afterGap: make(map[uint64]Entry)}
}

func (ep *epoch) add(proven Proven, change *Change) error {
	n := uint64(len(ep.entries))
	switch {
	case proven.Seq <= n:
		if !bytes.Equal(ep.entries[proven.Seq-1].raw, proven.raw) {
			if ep.fork == nil {
				ep.fork = &proven.Entry
			}
			return ErrFork
		}
		return nil
	case proven.Seq > maxLogEntries || ep.bytes+len(proven.raw) > maxLogBytes:
		return ErrQuota
	case proven.Seq > n+1:
		if len(ep.afterGap) >= maxAfterGap {
			return nil
		}
		ep.afterGapBytes += len(proven.raw) - len(ep.afterGap[proven.Seq].raw)
		ep.afterGap[proven.Seq] = proven.Entry
		return nil
	}

	if proven.header != nil {
		ep.snapshot = proven.header.Snapshot
	}
	ep.append(proven.Entry, change)

	// The entry may have closed a gap.
	for {
		e, ok := ep.afterGap[uint64(len(ep.entries))+1]
		if !ok || ep.bytes+len(e.raw) > maxLogBytes {
			return nil
		}
		delete(ep.afterGap, e.Seq)
		ep.afterGapBytes -= len(e.raw)
		ep.append(e, change)
	}
}

func (ep *epoch) append(e Entry, change *Change) {
	ep.entries = append(ep.entries, e)
	ep.bytes += len(e.raw)
	ep.sum = sha256.Sum256(append(ep.sum[:], e.raw...))

	switch e.Kind {
	case KindGrant:
		ep.blocked = false
		ep.grants[grantSum(e)] = true
	case KindDepart:
		ep.departed = &e
	}
	change.add(e)
}

// all returns the entries up to the first gap. The caller may retain the slice but must not modify it.
func (ep *epoch) all() []Entry { return ep.entries[:len(ep.entries):len(ep.entries)] }

// has reports whether an entry is in the epoch; ep may be nil.
func (ep *epoch) has(e Entry) bool {
	return ep != nil && e.Seq <= uint64(len(ep.entries)) && bytes.Equal(ep.entries[e.Seq-1].raw, e.raw)
}

// missedDeparture returns the author's departure if this epoch does not have one.
func (ep *epoch) missedDeparture(departure *Entry) *Entry {
	if ep.departed != nil {
		return nil
	}
	return departure
}

func (ep *epoch) complete() bool {
	return ep.snapshot > 0 && uint32(len(ep.entries)) >= ep.snapshot
}

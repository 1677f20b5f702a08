package oplog

import (
	"crypto/sha256"
	"encoding/binary"
	"hash/maphash"
	"slices"
)

// coveredBy reports whether every fact of this epoch is either repeated in later or listed there as compacted. Other
// hosts own address space through these facts, so an author must not withdraw one by omitting it. coveredBy does not
// check that a compacted fact is obsolete: those hosts keep copies, and decide that themselves.
func (ep *epoch) coveredBy(later *epoch) bool {
	return later.hasFacts(ep.entries[ep.compactedCount(later.compactedEpochs()):])
}

// hasFacts reports whether the epoch has all facts that are among the entries.
func (ep *epoch) hasFacts(entries []Entry) bool {
	for _, e := range entries {
		if e.Kind == KindIPAM && !ep.factSums[factSum(e)] {
			return false
		}
	}
	return true
}

// factSum returns the hash of a fact's payload, which is its key in epoch.factSums.
func factSum(e Entry) uint64 { return maphash.Bytes(factSeed, e.Payload) }

var factSeed = maphash.MakeSeed()

// compactedEpoch identifies the leading entries of an epoch that its author has compacted. It does not cover later
// entries, which peers may have received from a clone of the author. Its fields, in this order and
// big-endian, are an item of a KindCompacted entry.
type compactedEpoch struct {
	number uint64
	count  uint64  // number of entries
	sum    [8]byte // of their chain
}

const (
	compactedLen = 8 + 8 + 8
	// maxCompacted limits how many compacted epochs a snapshot carries over, which is enough for months. A peer that
	// still holds an older epoch considers its facts missing and sends it back to the author, whose next epoch lists
	// it again.
	maxCompacted = 1024
)

// compactedCount returns how many leading entries of this epoch a later epoch's list of compacted epochs covers.
func (ep *epoch) compactedCount(listed []compactedEpoch) (n int) {
	for _, item := range listed {
		switch {
		// The item is for another epoch, or cannot be trusted to mean this side of a fork.
		case item.number != ep.number || ep.forkProof != nil:
		case item.count > uint64(len(ep.entries)): // this host has too few entries to check the item's sum
			n = len(ep.entries)
		case hashChain(ep.entries[:item.count]) == item.sum:
			n = max(n, int(item.count))
		}
	}
	return n
}

// hashChain returns the SHA-256 hash chain over the entries, truncated to 8 bytes.
func hashChain(entries []Entry) [8]byte {
	var sum [32]byte
	for _, e := range entries {
		sum = sha256.Sum256(append(sum[:], e.raw...))
	}
	return [8]byte(sum[:8])
}

// compactedEpochs returns the epochs that this epoch lists as compacted. Only KindCompacted entries within the snapshot
// count, so that the list cannot change while the epoch is in effect.
func (ep *epoch) compactedEpochs() (listed []compactedEpoch) {
	for _, e := range ep.entries[:min(int(ep.snapshotLen), len(ep.entries))] {
		if e.Kind != KindCompacted || len(e.Payload)%compactedLen != 0 {
			continue
		}

		// Each item is number u64 | count u64 | sum 8.
		for p := e.Payload; len(p) > 0; p = p[compactedLen:] {
			listed = append(
				listed,
				compactedEpoch{binary.BigEndian.Uint64(p), binary.BigEndian.Uint64(p[8:]), [8]byte(p[16:24])},
			)
		}
	}
	return listed
}

// isBlocked reports whether the given epoch is pending because it lacks facts of a lower one.
func (f *feed) isBlocked(number uint64) bool {
	return slices.ContainsFunc(f.pending, func(ep *epoch) bool { return ep.number == number && ep.blocked })
}

// blockedEpochs are the pending epochs that lack facts of a lower one.
func (f *feed) blockedEpochs() (out []*epoch) {
	for _, ep := range f.pending {
		if ep.blocked {
			out = append(out, ep)
		}
	}
	return out
}

// compactFacts removes the obsolete facts from all, the snapshot of a new epoch. A fact is an entry of KindIPAM, such
// as a grant of addresses. obsolete may be nil.
//
// Other hosts rely on facts, so they block an epoch that lacks a fact of an earlier one, unless it lists that epoch as
// compacted. If facts are dropped, the result therefore ends with KindCompacted entries that list earlierEpochs. That
// must have every epoch from which all was built, and those that they list in turn; see OwnLog.compactableEpochs.
func compactFacts(all []Draft, earlierEpochs []compactedEpoch, obsolete func([]byte) bool) []Draft {
	// An old list goes too, and calls for a new one, since a peer may still hold the facts that were dropped then.
	out := slices.DeleteFunc(slices.Clone(all), func(d Draft) bool {
		isObsoleteFact := d.Kind == KindIPAM && obsolete != nil && obsolete(d.Payload)
		return isObsoleteFact || d.Kind == KindCompacted
	})
	if len(out) == len(all) {
		return out
	}

	// A long list takes several entries.
	for part := range slices.Chunk(earlierEpochs, maxPayload/compactedLen) {
		payload, _ := binary.Append(nil, binary.BigEndian, part) // fails only for a type without a fixed size
		out = append(out, Draft{KindCompacted, payload})
	}
	return out
}

package oplog

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"slices"

	"weft/mesh/wire"
	"weft/peer"
)

// Head summarizes one host's oplog in a digest.
type Head struct {
	Author       peer.ID
	Epoch        uint64  // the effective one; 0: none
	Seq          uint64  // number of its entries
	Sum          [8]byte // their hash chain, truncated; if only this differs, the oplog is forked
	Pending      uint64  // the highest pending epoch; 0: none
	PendingCount uint64  // number of its entries
}

const (
	// markLen: author 10 | epoch 8 | seq 8 | sum 8 | pending epoch 8 | its entries 8.
	markLen = 10 + 8 + 8 + 8 + 8 + 8

	// MaxDigest is the maximum size of an encoded digest, in bytes.
	MaxDigest = MaxAuthors * markLen
)

// Digest returns a mark for each known oplog, sorted by author.
func (r *Replica) Digest() []Head {
	var marks []Head
	for _, id := range r.IDs() {
		f := r.feeds[id]
		m := Head{Author: id}
		switch {
		case f.effective != nil && f.effective.forkProof != nil:
			m.Epoch, m.Seq, m.Sum = f.effective.number, uint64(len(f.effective.entries)), forkedSum
		case f.effective != nil:
			m.Epoch, m.Seq = f.effective.number, uint64(len(f.effective.entries))
			m.Sum = [8]byte(f.effective.chainSum[:8])
		case f.tombstone != nil:
			// The oplog was deleted. The position of its departure tells peers not to send it again.
			m.Epoch, m.Seq = f.tombstone.Epoch, f.tombstone.Seq
		}
		if n := len(f.pending); n > 0 {
			m.Pending, m.PendingCount = f.pending[n-1].number, uint64(len(f.pending[n-1].entries))
		}

		// A host that is known only by its record has no entries to report.
		if m.Epoch != 0 || m.Pending != 0 {
			marks = append(marks, m)
		}
	}
	return marks
}

// forkedSum is the sum of a forked log, whose author has signed two entries with the same number.
// Hosts may have different entries of it, so their sums could not agree.
var forkedSum = [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

func (f *feed) countsInRoot() bool {
	return f.tombstone == nil && f.detachedTombstone == nil && f.effective != nil && f.effective.departure == nil &&
		f.effective.forkProof == nil
}

// Root returns the SHA-256 of the digest, excluding departed hosts and forked oplogs. Hosts with equal roots
// have the same effective oplogs.
func (r *Replica) Root() [32]byte {
	if r.cachedRoot != nil {
		return *r.cachedRoot
	}

	hash := sha256.New()
	var buf []byte
	for _, m := range r.Digest() {
		if f := r.feeds[m.Author]; !f.countsInRoot() {
			continue
		}

		buf = append(buf[:0], m.Author[:]...)
		buf = binary.BigEndian.AppendUint64(buf, m.Epoch)
		buf = binary.BigEndian.AppendUint64(buf, m.Seq)
		buf = append(buf, m.Sum[:]...)
		// A blocked epoch counts, too: it may have facts that the effective one lacks, and its
		// author must learn that it is blocked.
		for _, ep := range r.feeds[m.Author].blockedEpochs() {
			buf = binary.BigEndian.AppendUint64(buf, ep.number)
			buf = append(buf, ep.chainSum[:8]...)
		}
		hash.Write(buf)
	}

	sum := [32]byte(hash.Sum(nil))
	r.cachedRoot = &sum
	return sum
}

// AppendDigest appends the marks to b.
func AppendDigest(b []byte, marks []Head) []byte {
	for _, m := range marks {
		b = append(b, m.Author[:]...)
		b = binary.BigEndian.AppendUint64(b, m.Epoch)
		b = binary.BigEndian.AppendUint64(b, m.Seq)
		b = append(b, m.Sum[:]...)
		b = binary.BigEndian.AppendUint64(b, m.Pending)
		b = binary.BigEndian.AppendUint64(b, m.PendingCount)
	}
	return b
}

// ParseDigest decodes the output of AppendDigest. Marks must be sorted, with one per author.
func ParseDigest(b []byte) ([]Head, error) {
	if len(b)%markLen != 0 || len(b)/markLen > MaxAuthors {
		return nil, fmt.Errorf("parse digest: %d bytes are not at most %d marks of %d", len(b), MaxAuthors, markLen)
	}

	marks := make([]Head, 0, len(b)/markLen)
	in := wire.Reader{Rest: b}
	for len(in.Rest) > 0 {
		m := Head{
			Author:       peer.ID(in.Take(10)),
			Epoch:        in.U64(),
			Seq:          in.U64(),
			Sum:          [8]byte(in.Take(8)),
			Pending:      in.U64(),
			PendingCount: in.U64(),
		}

		// isArriving finds an author by binary search.
		if n := len(marks); n > 0 && marks[n-1].Author.Compare(m.Author) >= 0 {
			return nil, fmt.Errorf("parse digest: %v is out of order", m.Author)
		}
		marks = append(marks, m)
	}
	return marks, in.End()
}

// EntriesToSend returns the entries that a peer with digest theirs lacks, in an order in which it can merge them.
//
// If both sides have the same number of entries in an epoch but different sums, it returns the whole oplog.
// The peer then holds two signed entries with the same sequence number, which proves a fork; a digest alone
// proves nothing.
//
// Departed authors come first. Roots exclude them, so if the sync is interrupted after them, the roots still differ and
// another sync follows. A host whose digest lists its own oplog is sent its tombstone even if it is not behind, since
// it may be unaware of its departure.
func (r *Replica) EntriesToSend(theirs []Head, to peer.ID) (logs [][]Entry) {
	have := make(map[peer.ID]Head, len(theirs))
	for _, m := range theirs {
		have[m.Author] = m
	}

	ids := r.IDs()
	slices.SortStableFunc(ids, func(a, b peer.ID) int {
		return cmp.Compare(r.feeds[a].sendRank(), r.feeds[b].sendRank())
	})

	// deferred has the entries that the peer can merge only after the effective epochs.
	var deferred [][]Entry
	for _, id := range ids {
		m, inDigest := have[id]
		first, last := r.feeds[id].missingEntries(m, inDigest, id == to)
		logs, deferred = append(logs, first...), append(deferred, last...)
	}
	return append(logs, deferred...)
}

// missingEntries returns what a peer lacks of one host's oplog, for a sync. mark says where the peer's copy ends, and
// inDigest whether it has listed one at all. isAuthor means that it is the peer's own oplog.
//
// The oplog's effective epoch, the edition that applies, is in first. The peer needs that before it can merge last.
func (f *feed) missingEntries(mark Head, inDigest, isAuthor bool) (first, last [][]Entry) {
	last = f.missingBlockedEntries(mark)

	// The author has left the mesh, and of its effective epoch, only the entry that says so is kept here. A peer needs
	// that if its copy ends earlier. The author always gets it: if it runs, it may have been restored from a backup,
	// and not know that it has left.
	if tomb := f.tombstone; tomb != nil {
		behind := mark.Epoch < tomb.Epoch || (mark.Epoch == tomb.Epoch && mark.Seq < tomb.Seq)
		if inDigest && (isAuthor || behind) {
			first = append(first, []Entry{*tomb})
		}
		return first, last
	}

	// The author has left, but the effective epoch lacks that entry, so it is sent separately.
	if departure := f.detachedTombstone; inDigest && departure != nil {
		peerHasIt := mark.Epoch == departure.Epoch && mark.Seq >= departure.Seq
		if peerHasIt {
			return nil, last
		}
		last = append(last, []Entry{*departure})
	}

	return f.missingEffectiveEntries(mark, isAuthor), last
}

// missingBlockedEntries returns what a peer lacks of the blocked epochs, which are complete, but not in effect because
// they lack facts of a lower one. A peer whose mark does not name such an epoch gets all of it, and a peer that is
// still receiving it gets the rest.
func (f *feed) missingBlockedEntries(mark Head) (batches [][]Entry) {
	for _, ep := range f.blockedEpochs() {
		switch {
		case mark.Pending != ep.number && mark.Epoch != ep.number:
			batches = append(batches, ep.sharedEntries())
		case mark.Pending == ep.number && mark.PendingCount < uint64(len(ep.entries)):
			batches = append(batches, ep.sharedEntries()[mark.PendingCount:])
		}
	}
	return batches
}

// missingEffectiveEntries returns what a peer lacks of an oplog's effective epoch, including the proof of a fork: the
// author has signed two entries with one sequence number. mark describes the peer's copy, and isAuthor means that the
// peer wrote the oplog. The first case that applies decides:
//
//	the peer's copy                                      it is sent
//	has this epoch, and knows of its fork or departure   nothing
//	has this epoch, which is forked here                 the two conflicting entries
//	has as many entries of it, but another sum           all entries, with which it can verify a fork
//	has this epoch                                       the entries after its last one
//	has a later epoch, which is its own or blocked here  all entries, since that epoch may lack their facts
//	has a later epoch                                    nothing
//	has begun to receive this epoch                      the rest
//	has an earlier epoch, or none                        all entries
func (f *feed) missingEffectiveEntries(mark Head, isAuthor bool) [][]Entry {
	effective := f.effective
	if effective == nil {
		return nil
	}

	sameEpoch, laterEpoch := mark.Epoch == effective.number, mark.Epoch > effective.number
	knowsDeparture := effective.departure != nil && mark.Seq >= effective.departure.Seq
	mayBeForked := mark.Seq == uint64(len(effective.entries)) && mark.Sum != [8]byte(effective.chainSum[:8])

	switch {
	case sameEpoch && (mark.Sum == forkedSum || knowsDeparture):
		return nil
	case sameEpoch && effective.forkProof != nil:
		return [][]Entry{{effective.entries[effective.forkProof.Seq-1], *effective.forkProof}}
	case sameEpoch && mayBeForked:
		return effective.entriesAfter(0)
	case sameEpoch:
		return effective.entriesAfter(mark.Seq)
	case laterEpoch && (isAuthor || f.isBlocked(mark.Epoch)):
		return effective.entriesAfter(0)
	case laterEpoch:
		return nil
	case mark.Pending == effective.number:
		return effective.entriesAfter(mark.PendingCount)
	}
	return effective.entriesAfter(0)
}

// entriesAfter returns the entries after the first n, followed by the proof of a fork if there is one.
func (ep *epoch) entriesAfter(n uint64) (batches [][]Entry) {
	if n < uint64(len(ep.entries)) {
		batches = append(batches, ep.sharedEntries()[n:])
	}
	if ep.forkProof != nil {
		batches = append(batches, []Entry{*ep.forkProof})
	}
	return batches
}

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
	// headLen: author 10 | epoch 8 | seq 8 | sum 8 | pending epoch 8 | its entries 8.
	headLen = 10 + 8 + 8 + 8 + 8 + 8

	// MaxDigest is the maximum size of an encoded digest, in bytes.
	MaxDigest = MaxAuthors * headLen
)

// Digest tells the other side of a sync how much this host has, so that it can send the rest. It has one Head for each
// oplog, sorted by author. A Head says where this host's copy ends: in the effective epoch, which is the edition of the
// oplog that applies, and in the highest pending one, which is yet to replace it.
func (r *Replica) Digest() []Head {
	var heads []Head
	for _, id := range r.IDs() {
		f := r.feeds[id]
		head := Head{Author: id}
		switch {
		case f.effective != nil:
			head.Epoch, head.Seq = f.effective.number, uint64(len(f.effective.entries))
			head.Sum = [8]byte(f.effective.chainSum[:8])
			// The author has signed two entries with one number. This sum tells peers that the proof is known here.
			if f.effective.forkProof != nil {
				head.Sum = forkedSum
			}
		case f.tombstone != nil:
			// The oplog was deleted. The position of its departure tells peers not to send it again.
			head.Epoch, head.Seq = f.tombstone.Epoch, f.tombstone.Seq
		}
		if n := len(f.pending); n > 0 {
			head.Pending, head.PendingCount = f.pending[n-1].number, uint64(len(f.pending[n-1].entries))
		}

		// A host that is known only by its record has no entries to report.
		if head.Epoch != 0 || head.Pending != 0 {
			heads = append(heads, head)
		}
	}
	return heads
}

// forkedSum is the sum of a forked log, whose author has signed two entries with the same number.
// Hosts may have different entries of it, so their sums could not agree.
var forkedSum = [8]byte{0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff}

func (f *feed) countsInRoot() bool {
	return f.tombstone == nil && f.detachedTombstone == nil && f.effective != nil && f.effective.departure == nil &&
		f.effective.forkProof == nil
}

// Root returns a hash of this host's copies of all oplogs. Two hosts with equal roots have nothing to sync.
//
// For each oplog, it covers the epoch that applies: its number, its length and the hash of its entries. It omits the
// oplogs of hosts that have left, and those whose author has signed two entries with one number. Copies of those may
// differ for good, so they would cause syncs without end.
func (r *Replica) Root() [32]byte {
	if r.cachedRoot != nil {
		return *r.cachedRoot
	}

	hash := sha256.New()
	var buf []byte
	for _, head := range r.Digest() {
		f := r.feeds[head.Author]
		if !f.countsInRoot() {
			continue
		}

		buf = head.appendEffective(buf[:0])
		// A blocked epoch is a newer one that cannot apply, because it has lost entries on which other hosts rely. It
		// counts too, so that it spreads, and its author learns of the loss.
		for _, ep := range f.blockedEpochs() {
			buf = binary.BigEndian.AppendUint64(buf, ep.number)
			buf = append(buf, ep.chainSum[:8]...)
		}
		hash.Write(buf)
	}

	sum := [32]byte(hash.Sum(nil))
	r.cachedRoot = &sum
	return sum
}

// appendEffective appends the first part of a head's encoding: the author, and where its effective epoch ends.
func (head Head) appendEffective(b []byte) []byte {
	b = append(b, head.Author[:]...)
	b = binary.BigEndian.AppendUint64(b, head.Epoch)
	b = binary.BigEndian.AppendUint64(b, head.Seq)
	return append(b, head.Sum[:]...)
}

// AppendDigest appends the encoding of heads to b.
func AppendDigest(b []byte, heads []Head) []byte {
	for _, head := range heads {
		b = head.appendEffective(b)
		b = binary.BigEndian.AppendUint64(b, head.Pending)
		b = binary.BigEndian.AppendUint64(b, head.PendingCount)
	}
	return b
}

// ParseDigest decodes the output of AppendDigest. Heads must be sorted, with one per author.
func ParseDigest(b []byte) ([]Head, error) {
	if len(b)%headLen != 0 || len(b)/headLen > MaxAuthors {
		return nil, fmt.Errorf("parse digest: %d bytes are not at most %d marks of %d", len(b), MaxAuthors, headLen)
	}

	heads := make([]Head, 0, len(b)/headLen)
	in := wire.Reader{Rest: b}
	for len(in.Rest) > 0 {
		head := Head{
			Author:       peer.ID(in.Take(10)),
			Epoch:        in.U64(),
			Seq:          in.U64(),
			Sum:          [8]byte(in.Take(8)),
			Pending:      in.U64(),
			PendingCount: in.U64(),
		}

		// isArriving finds an author by binary search.
		if n := len(heads); n > 0 && heads[n-1].Author.Compare(head.Author) >= 0 {
			return nil, fmt.Errorf("parse digest: %v is out of order", head.Author)
		}
		heads = append(heads, head)
	}
	return heads, in.End()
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
	for _, head := range theirs {
		have[head.Author] = head
	}

	ids := r.IDs()
	slices.SortStableFunc(ids, func(a, b peer.ID) int {
		return cmp.Compare(r.feeds[a].sendRank(), r.feeds[b].sendRank())
	})

	// deferred has the entries that the peer can merge only after the effective epochs.
	var deferred [][]Entry
	for _, id := range ids {
		head, inDigest := have[id]
		effective, later := r.feeds[id].missingEntries(head, inDigest, id == to)
		logs, deferred = append(logs, effective...), append(deferred, later...)
	}
	return append(logs, deferred...)
}

// missingEntries returns what a sync must send to a peer of one host's oplog, as batches of entries. head says where
// the peer's copy ends, and inDigest whether the peer has a copy at all. isAuthor means that the peer wrote the oplog.
//
// The sync sends the first result of every oplog before any deferred one. effective is for the epoch, or edition of the
// oplog, that applies here. deferred has what the peer can merge only after that.
//
// If the author has left the mesh, the entry that says so may be stored apart from the oplog, as a tombstone. That is
// sent only to a peer that has a copy, since any other peer has nothing to end.
func (f *feed) missingEntries(head Head, inDigest, isAuthor bool) (effective, deferred [][]Entry) {
	deferred = f.missingBlockedEntries(head)

	// The oplog was deleted here, and only its tombstone is left. A peer needs that if its copy ends earlier. The
	// author always gets it: if it runs, it may have been restored from a backup, and not know that it has left.
	if tomb := f.tombstone; tomb != nil {
		if inDigest && (isAuthor || !head.reaches(*tomb)) {
			effective = [][]Entry{{*tomb}}
		}
		return effective, deferred
	}

	// The oplog is still here, and has a tombstone beside it. A later epoch does not show that the peer has that,
	// because a restored author opens one without it. A peer that has it needs no more of the effective epoch: copies
	// of a departed host's oplog need not agree.
	if tomb := f.detachedTombstone; inDigest && tomb != nil {
		if head.Epoch == tomb.Epoch && head.reaches(*tomb) {
			return nil, deferred
		}
		deferred = append(deferred, []Entry{*tomb})
	}

	return f.missingEffectiveEntries(head, isAuthor), deferred
}

// reaches reports whether a copy that ends at head has come as far as e, or is in a later epoch.
func (head Head) reaches(e Entry) bool { return position{head.Epoch, head.Seq}.reaches(e.Epoch, e.Seq) }

// missingBlockedEntries returns what a peer lacks of the blocked epochs, which are complete, but not in effect because
// they lack facts of a lower one. A peer whose head does not name such an epoch gets all of it, and a peer that is
// still receiving it gets the rest.
func (f *feed) missingBlockedEntries(head Head) (batches [][]Entry) {
	for _, ep := range f.blockedEpochs() {
		switch {
		case head.Pending != ep.number && head.Epoch != ep.number:
			batches = append(batches, ep.sharedEntries())
		case head.Pending == ep.number && head.PendingCount < uint64(len(ep.entries)):
			batches = append(batches, ep.sharedEntries()[head.PendingCount:])
		}
	}
	return batches
}

// missingEffectiveEntries returns what a peer lacks of an oplog's effective epoch, the edition that applies here. head
// says where the peer's copy ends, and isAuthor means that the peer wrote the oplog.
//
// An epoch is forked if its author has signed two entries with one sequence number. A peer believes that only when it
// holds both.
func (f *feed) missingEffectiveEntries(head Head, isAuthor bool) [][]Entry {
	effective := f.effective
	if effective == nil {
		return nil
	}

	sameEpoch, laterEpoch := head.Epoch == effective.number, head.Epoch > effective.number
	knowsDeparture := effective.departure != nil && head.Seq >= effective.departure.Seq
	mayBeForked := head.Seq == uint64(len(effective.entries)) && head.Sum != [8]byte(effective.chainSum[:8])

	switch {
	// The peer already knows that the epoch is forked, or that its author has left the mesh.
	case sameEpoch && (head.Sum == forkedSum || knowsDeparture):
		return nil
	// The fork is known only here, so send the two conflicting entries.
	case sameEpoch && effective.forkProof != nil:
		return [][]Entry{{effective.entries[effective.forkProof.Seq-1], *effective.forkProof}}
	// The copies are equally long, but their hashes differ. With all entries, the peer finds the conflict.
	case sameEpoch && mayBeForked:
		return effective.entriesAfter(0)
	case sameEpoch:
		return effective.entriesAfter(head.Seq)
	// The peer's later epoch may have lost entries that this one has, as after a restore from a backup. Its author must
	// get them back. So must any peer, if that epoch is known here to lack some.
	case laterEpoch && (isAuthor || f.isBlocked(head.Epoch)):
		return effective.entriesAfter(0)
	case laterEpoch:
		return nil
	// The peer has begun to receive this epoch.
	case head.Pending == effective.number:
		return effective.entriesAfter(head.PendingCount)
	}
	// The peer has an earlier epoch, or none.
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

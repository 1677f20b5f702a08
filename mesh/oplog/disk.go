package oplog

import (
	"encoding/binary"
	"maps"
	"slices"

	"weft/mesh/wire"
	"weft/peer"
)

// Entries are stored in their wire encoding, under the key author 10 | epoch 8 | seq 8. A detached tombstone has the
// key author 10 | "lone".
const keyDetached = "lone"

// Key returns the entry's storage key.
func (e Entry) Key() string {
	b := append(make([]byte, 0, 26), e.Author[:]...)
	b = binary.BigEndian.AppendUint64(b, e.Epoch)
	return string(binary.BigEndian.AppendUint64(b, e.Seq))
}

func detachedKey(id peer.ID) string { return string(id[:]) + keyDetached }

// Write is a pending change to one stored key.
type Write struct {
	Key      string
	Value    []byte // nil: delete the key
	MayExist bool   // the disk may have had the key before the change
}

// Writes returns the storage updates for a change.
func (r *Replica) Writes(change *Change) (ws []Write) {
	for key, wasStored := range change.touchedKeys {
		ws = append(ws, Write{key, r.storedValue(key), wasStored})
	}
	return ws
}

// storedValue returns the value that the disk should hold for a key, or nil if the key should not exist.
func (r *Replica) storedValue(key string) []byte {
	in := wire.Reader{Rest: []byte(key)}
	f := r.feeds[peer.ID(in.Take(len(peer.ID{})))]
	switch {
	case f == nil:
		return nil
	case string(in.Rest) == keyDetached:
		if f.detachedTombstone == nil {
			return nil
		}
		return f.detachedTombstone.raw
	}

	// Any other key continues with the epoch and the sequence number. A superseded epoch is not stored.
	number, seq := in.U64(), in.U64()
	if t := f.tombstone; t != nil && t.Epoch == number && t.Seq == seq {
		return t.raw
	}
	if ep := f.findEpoch(number); ep != nil && ep != f.superseded && seq <= uint64(len(ep.entries)) {
		return ep.entries[seq-1].raw
	}
	return nil
}

// Restore reads what Writes has stored, at the start of the router. It returns the entries in order, for the caller to
// verify and Merge, and an error for each corrupt one. The Replica must be empty.
//
// A host that leaves for good writes a last entry, its departure. Two kinds of departure are stored without the entries
// before them, so Merge could not place them. Restore adds those itself, as they were verified before being written:
//
//   - A tombstone is all that is left of a deleted oplog. It has an ordinary key, but its epoch has no header.
//   - A detached tombstone is kept beside an oplog that lacks the departure. It has a key of its own.
func (r *Replica) Restore(stored map[string][]byte) (entries []Entry, corrupt []error) {
	var detached []Entry
	type epoch struct {
		author peer.ID
		number uint64
	}
	hasHeader := make(map[epoch]bool)
	// The keys sort by author, epoch and sequence number.
	for _, k := range slices.Sorted(maps.Keys(stored)) {
		e, err := ParseEntry(stored[k])
		switch {
		case err != nil:
			corrupt = append(corrupt, err)
		case k == detachedKey(e.Author):
			// This host's own departure counts only as part of its oplog, where OwnLog looks for it.
			if e.Author != r.self {
				detached = append(detached, e)
			}
		default:
			entries = append(entries, e)
			if e.Kind == KindEpochHeader {
				hasHeader[epoch{e.Author, e.Epoch}] = true
			}
		}
	}

	// Add the tombstones. They stay in entries too, from which the caller learns which hosts have left.
	for _, e := range entries {
		if e.Kind == KindDepart && !hasHeader[epoch{e.Author, e.Epoch}] {
			r.restoreTombstone(e, &feed{tombstone: &e})
		}
	}
	for _, e := range detached {
		r.restoreTombstone(e, &feed{detachedTombstone: &e})
	}
	return entries, corrupt
}

func (r *Replica) restoreTombstone(e Entry, f *feed) {
	if r.feeds[e.Author] == nil {
		r.feeds[e.Author] = f
		r.addBytes(f, len(e.raw))
	}
}

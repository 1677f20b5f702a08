package oplog

import (
	"errors"

	"weft/peer"
)

// maxUnwanted is how many unrequested entries a sync may deliver. Some are normal: those of an oplog that may contain
// facts that this host lacks, and those of this host's own oplog.
const maxUnwanted = 2 * maxLogEntries

// ErrUnwanted aborts a sync that sends too many entries that are already known.
var ErrUnwanted = errors.New("sync sent too many unrequested entries")

// Request tracks which entries this host's digest requested in a sync, and which have arrived. Entries count
// as requested even if another sync delivered them first.
type Request struct {
	// marks is this host's digest, without the oplogs whose content differs on the other side.
	marks           map[peer.ID]Head
	lastReceived    map[peer.ID]position
	unwantedCount   int
	recoveredEpochs map[uint64]bool // the epochs of this host's own oplog for which the sync has delivered entries
}

type position struct{ epoch, seq uint64 }

// NewRequest returns the request implied by sending digest ours to a peer that sent theirs.
func NewRequest(ours, theirs []Head) *Request {
	req := &Request{
		marks:           make(map[peer.ID]Head, len(ours)),
		lastReceived:    make(map[peer.ID]position),
		recoveredEpochs: make(map[uint64]bool),
	}
	for _, mark := range ours {
		req.marks[mark.Author] = mark
	}

	// An oplog that differs may be forked, so it is sent in full.
	for _, mark := range theirs {
		if o := req.marks[mark.Author]; o.Epoch == mark.Epoch && o.Seq == mark.Seq && o.Sum != mark.Sum {
			delete(req.marks, mark.Author)
		}
	}
	return req
}

// Receive records received entries. It returns ErrUnwanted if too many were not requested.
func (req *Request) Receive(entries []Entry) error {
	for _, e := range entries {
		if !req.recordArrival(e) {
			req.unwantedCount++
		}
	}
	if req.unwantedCount > maxUnwanted {
		return ErrUnwanted
	}
	return nil
}

// recordArrival records an entry, and reports whether it was requested and has not arrived before.
func (req *Request) recordArrival(e Entry) bool {
	last, seen := req.lastReceived[e.Author]
	// The limit keeps invented authors from growing the map.
	if !seen && len(req.lastReceived) >= 2*MaxAuthors {
		return false
	}
	req.lastReceived[e.Author] = position{e.Epoch, e.Seq}

	mark, known := req.marks[e.Author]
	switch {
	case seen && (e.Epoch != last.epoch || e.Seq <= last.seq):
		// Entries must come in order. The first one of a further epoch counts as unwanted, but an author has only a few
		// epochs.
		return false
	case known && mark.reaches(e):
		return false
	}
	return true
}

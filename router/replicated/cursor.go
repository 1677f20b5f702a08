package replicated

import (
	"bytes"

	"weft/mesh/oplog"
)

// Cursor remembers how far one host's oplog has been read. The zero value is at the start.
type Cursor struct {
	readCount int // number of entries
	lastEntry oplog.Entry
}

// Advance moves to the end of log and returns the entries not read before. On the first call, and when log
// does not continue what was read (as in a new epoch), it returns all of log and reports restarted: the
// caller must then discard what it derived from earlier entries.
func (c *Cursor) Advance(log []oplog.Entry) (entries []oplog.Entry, restarted bool) {
	restarted = c.readCount == 0 || c.readCount > len(log) || !sameEntry(c.lastEntry, log[c.readCount-1])
	if restarted {
		*c = Cursor{}
	}
	entries = log[c.readCount:]
	if len(entries) > 0 {
		c.readCount, c.lastEntry = len(log), log[len(log)-1]
	}
	return entries, restarted
}

func sameEntry(a, b oplog.Entry) bool {
	return a.Epoch == b.Epoch && a.Seq == b.Seq && bytes.Equal(a.Raw(), b.Raw())
}

// Position identifies a point in an oplog. It is comparable.
type Position struct {
	readCount  int
	epoch, seq uint64
}

// Position returns how far the oplog has been read.
func (c *Cursor) Position() Position {
	return Position{c.readCount, c.lastEntry.Epoch, c.lastEntry.Seq}
}

package replicated

import (
	"bytes"

	"weft/mesh"
)

// Cursor remembers how far one host's oplog has been read. The zero value is at the start.
type Cursor struct {
	read int // number of entries
	last mesh.Entry
}

// Advance moves to the end of log and returns the entries not read before. On the first call, and when log
// does not continue what was read (as in a new epoch), it returns all of log and reports restarted: the
// caller must then discard what it derived from earlier entries.
func (c *Cursor) Advance(log []mesh.Entry) (entries []mesh.Entry, restarted bool) {
	restarted = c.read == 0 || c.read > len(log) || !sameEntry(c.last, log[c.read-1])
	if restarted {
		*c = Cursor{}
	}
	entries = log[c.read:]
	if len(entries) > 0 {
		c.read, c.last = len(log), log[len(log)-1]
	}
	return entries, restarted
}

func sameEntry(a, b mesh.Entry) bool {
	return a.Epoch == b.Epoch && a.Seq == b.Seq && bytes.Equal(a.Raw(), b.Raw())
}

// Position identifies a point in an oplog. It is comparable.
type Position struct {
	read       int
	epoch, seq uint64
}

// Position returns how far the oplog has been read.
func (c *Cursor) Position() Position { return Position{c.read, c.last.Epoch, c.last.Seq} }

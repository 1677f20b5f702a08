package nft

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// Writer writes weft's tables, and remembers how it has left them. It is not safe for concurrent use.
type Writer struct {
	log            *slog.Logger
	existedBefore  func(Table) bool
	owner          *owner            // nil: other programs can change the tables
	writtenDigests map[string]digest // of the tables as they were last written, by name
}

// NewWriter returns a Writer. existed reports whether an earlier process must have written a table, so that its
// absence is logged as a repair.
func NewWriter(log *slog.Logger, existed func(Table) bool) *Writer {
	return &Writer{log: log, existedBefore: existed, writtenDigests: map[string]digest{}}
}

// Forget must be called before a table is changed through Conn, so that the next Reconcile reads it again.
func (w *Writer) Forget(t Table) { delete(w.writtenDigests, t.Name()) }

// Reconcile makes a whole table in the kernel match t, and logs if another program has changed it since the last write.
func (w *Writer) Reconcile(t Table) error {
	want := t.Kernel()
	wantDigest := t.digest(want)
	lastDigest, known := w.writtenDigests[t.Name()]

	unchangedSets := map[string]KernelSet{}
	// No other program can have changed a table that this process owns. So there is nothing to do if it is as last
	// written, and otherwise the unchanged sets need not be read.
	if known && w.owner != nil && !want.isEmpty() {
		if maps.Equal(lastDigest, wantDigest) {
			return nil
		}
		for name, s := range want.Sets {
			if lastDigest[name] == wantDigest[name] {
				unchangedSets[name] = s
			}
		}
	}

	have, err := t.readExcept(NewConn(), unchangedSets)
	if err != nil {
		return fmt.Errorf("read table %s: %w", t.Name(), err)
	}

	// The table has been tampered with if it differs from what this process has last written.
	tampered := known && !maps.Equal(t.digest(have), lastDigest)
	// The table may have been deleted while no router ran.
	if !known && have.isEmpty() {
		tampered = w.existedBefore(t)
	}

	changed, err := w.writeTable(t, want, have, true)
	if err != nil {
		return err
	}
	w.writtenDigests[t.Name()] = wantDigest
	if tampered && changed {
		w.log.Warn("repaired a firewall table that another program changed; denied traffic may have passed meanwhile",
			"table", t.Name(), "deleted", have.isEmpty())
	}
	return nil
}

// Change changes a table, or some of its sets, from have to t without reading the kernel.
func (w *Writer) Change(t Table, have KernelTable) (changed bool, err error) {
	want := t.Kernel()
	changed, err = w.writeTable(t, want, have, have.isEmpty())
	if written, known := w.writtenDigests[t.Name()]; known && changed {
		written.applyChange(t.digest(have), t.digest(want))
	}
	return changed, err
}

// writeTable changes a table from have to want, which is t.Kernel(). needsClaim means that the table may not exist yet,
// or may not have this process as its owner.
func (w *Writer) writeTable(t Table, want, have KernelTable, needsClaim bool) (changed bool, err error) {
	if w.owner != nil && needsClaim && !want.isEmpty() {
		err = w.owner.claimTable(t)
	}

	switch {
	case w.owner == nil || want.isEmpty():
		// Without an owner, or to delete the table, one ordinary transaction does everything.
		changed, err = t.Write(w.Conn(), have)
		err = t.confirmWrite(err, want, have)
	case errors.Is(err, errNotPersistent), err == nil && want.requiresDeleting(have):
		// The table cannot get an owner, or cannot be changed in place, so it is recreated.
		changed, err = true, w.replaceOwned(t)
	case err == nil:
		changed, err = w.updateOwned(t, want, have)
	}

	if err != nil {
		// What an owned table now contains is unknown, so the next Reconcile must read it.
		if w.owner != nil {
			delete(w.writtenDigests, t.Name())
		}
		return false, writeError{fmt.Errorf("write table %s: %w", t.Name(), err)}
	}
	if changed {
		w.log.Debug("firewall changed", "table", t.Name())
	}
	return changed, nil
}

// updateOwned changes an owned table from have to want.
func (w *Writer) updateOwned(t Table, want, have KernelTable) (changed bool, err error) {
	changed, err = t.writeDiff(w.Conn(), want, have)
	return changed, t.confirmWrite(err, want, have)
}

// DeleteAll deletes weft's tables.
func (w *Writer) DeleteAll() error {
	clear(w.writtenDigests)
	return w.deleteMatching(func(string) bool { return true })
}

// deleteMatching deletes those of weft's tables whose names match.
func (w *Writer) deleteMatching(match func(name string) bool) error {
	tables, err := w.Conn().ListTables()
	if err != nil {
		return fmt.Errorf("list tables: %w", err)
	}

	var errs []error
	for _, t := range tables {
		if IsOwnTable(t) && match(t.Name) {
			errs = append(errs, w.deleteTable(t))
		}
	}
	return errors.Join(errs...)
}

// deleteTable deletes a table. It succeeds if the table does not exist.
func (w *Writer) deleteTable(t *nftables.Table) error {
	conn := w.Conn()
	conn.DelTable(t)
	err := Flush(conn)
	// Without the kernel's replies, only a read shows whether the table is gone.
	if repliesLost(err) {
		if _, readErr := NewConn().ListTableOfFamily(t.Name, t.Family); errors.Is(readErr, unix.ENOENT) {
			return nil
		}
	}
	if err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete table %s %s: %w", FamilyNames[t.Family], t.Name, err)
	}
	return nil
}

package host

import (
	"errors"
	"fmt"
	"log/slog"
	"maps"

	"github.com/google/nftables"
	"golang.org/x/sys/unix"
)

// tableWriter writes weft's tables, and remembers how it has left them. It is not safe for concurrent use.
type tableWriter struct {
	log     *slog.Logger
	existed func(table) bool
	owner   *owner            // nil: other programs can change the tables
	written map[string]digest // by name
}

// newTableWriter returns a tableWriter. existed reports whether an earlier process must have written a table, so that its
// absence is logged as a repair.
func newTableWriter(log *slog.Logger, existed func(table) bool) *tableWriter {
	return &tableWriter{log: log, existed: existed, written: map[string]digest{}}
}

// forget notes that the caller changes a table through conn.
func (w *tableWriter) forget(t table) { delete(w.written, t.name()) }

// reconcile reconciles a whole table, and logs if another program has changed it.
func (w *tableWriter) reconcile(t table) error {
	want := t.kernel()
	wanted := t.digest(want)
	written, known := w.written[t.name()]
	unchanged := map[string]kernelSet{}
	if known && w.owner != nil && !want.isEmpty() { // no other program can have changed it
		if maps.Equal(written, wanted) {
			return nil
		}
		for name, s := range want.sets {
			if written[name] == wanted[name] {
				unchanged[name] = s
			}
		}
	}
	have, err := t.readExcept(newNft(), unchanged)
	if err != nil {
		return fmt.Errorf("read table %s: %w", t.name(), err)
	}
	damaged := known && !maps.Equal(t.digest(have), written)
	if !known && have.isEmpty() { // it may have been deleted while no router ran
		damaged = w.existed(t)
	}
	changed, err := w.apply(t, want, have, true)
	if err != nil {
		return err
	}
	if w.written[t.name()] = wanted; damaged && changed {
		w.log.Warn("repaired a firewall table that another program changed; denied traffic may have passed meanwhile",
			"table", t.name(), "deleted", have.isEmpty())
	}
	return nil
}

// change changes a table, or some of its sets, from have to t without reading the kernel.
func (w *tableWriter) change(t table, have kernelTable) (changed bool, err error) {
	want := t.kernel()
	changed, err = w.apply(t, want, have, have.isEmpty())
	if written, known := w.written[t.name()]; known && changed {
		written.change(t.digest(have), t.digest(want))
	}
	return changed, err
}

// apply writes a table. unclaimed means that it may not exist or have this process as its owner.
func (w *tableWriter) apply(t table, want, have kernelTable, unclaimed bool) (changed bool, err error) {
	if w.owner != nil && unclaimed && !want.isEmpty() {
		err = w.owner.claim(t)
	}
	switch {
	case w.owner == nil || want.isEmpty():
		changed, err = t.write(w.conn(), have)
	case errors.Is(err, errNotPersistent) || err == nil && want.misfits(have):
		changed, err = true, w.replaceOwned(t)
	case err == nil:
		changed, err = t.update(w.conn(), want, have)
	}
	if err != nil {
		if w.owner != nil { // the next Set must read the table
			delete(w.written, t.name())
		}
		return false, fmt.Errorf("write table %s: %w", t.name(), err)
	}
	if changed {
		w.log.Debug("firewall changed", "table", t.name())
	}
	return changed, nil
}

// deleteAll deletes weft's tables.
func (w *tableWriter) deleteAll() error {
	clear(w.written)
	return w.deleteMatching(func(string) bool { return true })
}

// deleteMatching deletes those of weft's tables whose names match.
func (w *tableWriter) deleteMatching(match func(name string) bool) error {
	tables, err := w.conn().ListTables()
	if err != nil {
		return fmt.Errorf("list tables: %w", err)
	}
	var errs []error
	for _, t := range tables {
		if isOwnTable(t.Name) && match(t.Name) {
			errs = append(errs, w.delete(t))
		}
	}
	return errors.Join(errs...)
}

// delete succeeds if the table does not exist.
func (w *tableWriter) delete(t *nftables.Table) error {
	conn := w.conn()
	conn.DelTable(t)
	if err := conn.Flush(); err != nil && !errors.Is(err, unix.ENOENT) {
		return fmt.Errorf("delete table %s %s: %w", familyNames[t.Family], t.Name, err)
	}
	return nil
}

package statedb

import (
	"context"
	"errors"
	"fmt"
)

// ErrUncertain means that a write may or may not have reached the disk. The DB then rejects all writes, and the
// next Open determines the outcome.
var ErrUncertain = errors.New("the outcome of a write is unknown, so the state file cannot be used")

// Watch blocks until the DB fails permanently and returns the cause, or returns nil when ctx is done. After a
// failure the caller must exit, because the file may be ahead of its in-memory state.
func (d *DB) Watch(ctx context.Context) error {
	select {
	case <-ctx.Done():
		return nil
	case <-d.failedCh:
		d.mu.Lock()
		defer d.mu.Unlock()
		return d.fatalErr
	}
}

// commitLocked runs a bbolt transaction. bbolt first writes and syncs pages that nothing refers to yet, and then the
// meta page that refers to them. A transaction that fails before its meta page is written has no effect, and its pages
// are overwritten when they are next used. If only the sync of the meta page fails, the change is in the page cache, so
// every reader of the file sees it, and it may or may not be on disk.
func (d *DB) commitLocked(change func() error) error {
	before, err := d.Sequence()
	if err != nil {
		return err
	}

	commitErr := change()
	if commitErr == nil {
		return nil
	}

	// If the sequence number is unchanged, the transaction had no effect.
	after, err := d.Sequence()
	if err == nil && after == before {
		return commitErr
	}

	// The transaction is visible, but may not be on disk. Writing its meta page again settles that.
	if err == nil {
		err = d.rewriteMeta()
	}
	if err == nil {
		return nil // the change is durable now
	}

	// The file may now be ahead of the caller's state, so no further write is allowed.
	d.fatalErr = fmt.Errorf("%w: %w; %w", ErrUncertain, commitErr, err)
	close(d.failedCh)
	return d.fatalErr
}

// rewriteMeta writes both meta pages, one of which is current, back to disk unchanged. After a failed sync, Linux
// treats the pages as clean, so another sync would succeed without writing them; they must be written again. The pages
// that they refer to were synced earlier.
//
// Open calls it too, because the previous process may have exited after such a failure. Otherwise bbolt could overwrite
// pages that the older meta page on disk still refers to.
func (d *DB) rewriteMeta() error {
	pages := make([]byte, 2*d.bolt.Info().PageSize)
	if _, err := d.file.ReadAt(pages, 0); err != nil {
		return fmt.Errorf("read the number of the last change: %w", err)
	}
	if _, err := d.file.WriteAt(pages, 0); err != nil {
		return fmt.Errorf("write the last change again: %w", err)
	}
	if err := d.file.Sync(); err != nil {
		return fmt.Errorf("sync the last change: %w", err)
	}
	return nil
}

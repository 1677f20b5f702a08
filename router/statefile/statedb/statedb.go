// Package statedb stores the router's state in one bbolt file: named buckets of keys and values, updated in
// durable transactions.
//
// It locks the file, so that two routers never share state. Values are opaque; each consumer defines its own
// format. A DB is safe for concurrent use. If the outcome of a write is unknown, the DB fails permanently; see
// ErrUncertain.
package statedb

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"sync"

	"go.etcd.io/bbolt"
)

// DB is an open state file.
type DB struct {
	bolt *bbolt.DB
	file *os.File // the file that bolt has open

	mayLack bool // see MayLack

	mu       sync.Mutex    // one change at a time; guards the field below
	fatalErr error         // why no further write is allowed; see ErrUncertain
	failedCh chan struct{} // closed when fatalErr is set
}

// ErrLocked means that another process has the state file open.
var ErrLocked = errors.New("state file is in use by another process")

// Open opens the state file at path, creating it with mode 0600 if needed. It returns ErrLocked if it cannot get
// the lock within one second.
func Open(path string) (*DB, error) {
	// A file that was restored from a backup may be readable by other users.
	if fi, err := os.Stat(path); err == nil && fi.Mode().Perm()&0o077 != 0 {
		if err := os.Chmod(path, 0o600); err != nil {
			return nil, fmt.Errorf("restrict state file: %w", err)
		}
	}

	// Verify the file before bbolt may write to it. With one corrupt meta page, it is still usable; see MayLack.
	verifyErr := verify(path)
	if verifyErr != nil && !errors.Is(verifyErr, errOneMeta) {
		return nil, verifyErr
	}

	d, err := openWritable(path)
	if err != nil {
		return nil, err
	}
	d.mayLack = verifyErr != nil
	// The previous process may have exited after a failed sync, so make sure that its last transaction is on disk.
	if err := d.rewriteMeta(); err != nil {
		return nil, errors.Join(err, d.Close())
	}

	// A new file survives a crash only if its directory entry does.
	if err := syncDir(filepath.Dir(path)); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return d, nil
}

// MayLack reports whether the file may have been missing its last transaction when it was opened, because the
// corrupt page may be the one that committed it. All other data is intact.
func (d *DB) MayLack() bool { return d.mayLack }

func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return fmt.Errorf("open state directory: %w", err)
	}
	defer d.Close()
	if err := d.Sync(); err != nil {
		return fmt.Errorf("sync state directory: %w", err)
	}
	return nil
}

// Load returns a copy of everything in a bucket; a bucket that was never
// written is empty.
func (d *DB) Load(bucket string) (map[string][]byte, error) {
	all := map[string][]byte{}
	err := d.bolt.View(func(tx *bbolt.Tx) error {
		b := tx.Bucket([]byte(bucket))
		if b == nil {
			return nil
		}
		return b.ForEach(func(k, v []byte) error {
			all[string(k)] = append([]byte(nil), v...)
			return nil
		})
	})
	if err != nil {
		return nil, fmt.Errorf("read state bucket %s: %w", bucket, err)
	}
	return all, nil
}

// Apply writes and deletes keys of one bucket in one transaction. If it returns nil, the change is durable. After
// any error other than ErrUncertain, nothing has changed; after ErrUncertain, no further write is attempted.
func (d *DB) Apply(bucket string, put map[string][]byte, del []string) error {
	if len(put) == 0 && len(del) == 0 {
		return nil
	}

	d.mu.Lock()
	defer d.mu.Unlock()
	err := d.fatalErr
	if err == nil {
		err = d.commitLocked(func() error { return d.updateBucket(bucket, put, del) })
	}
	if err != nil {
		return fmt.Errorf("write state bucket %s: %w", bucket, err)
	}
	return nil
}

// updateBucket runs the transaction of Apply, in which it also updates the bucket's checksum.
func (d *DB) updateBucket(bucket string, put map[string][]byte, del []string) error {
	return d.bolt.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists([]byte(bucket))
		if err != nil {
			return err
		}

		// The checksum is the XOR of the entries' hashes, so XOR also takes an old entry out of it.
		sum, err := getSum(tx, bucket, b)
		if err != nil {
			return err
		}

		for _, k := range del {
			if old := b.Get([]byte(k)); old != nil {
				sum ^= hashEntry(k, old)
			}
			if err := b.Delete([]byte(k)); err != nil {
				return err
			}
		}

		// The keys are sorted, because in random order bbolt moves all of its entries for each one.
		for _, k := range slices.Sorted(maps.Keys(put)) {
			v := put[k]
			if old := b.Get([]byte(k)); old != nil {
				sum ^= hashEntry(k, old)
			}
			sum ^= hashEntry(k, v)
			if err := b.Put([]byte(k), v); err != nil {
				return err
			}
		}

		return putSum(tx, bucket, sum)
	})
}

// Sequence returns the number of the last transaction. It increases with every Apply and is stored in the file, so
// a restored backup has its old number.
func (d *DB) Sequence() (n uint64, err error) {
	err = d.bolt.View(func(tx *bbolt.Tx) error { n = uint64(tx.ID()); return nil })
	if err != nil {
		return 0, fmt.Errorf("read the number of the last change: %w", err)
	}
	return n, nil
}

// Close releases the file and its lock.
func (d *DB) Close() error { return d.bolt.Close() }

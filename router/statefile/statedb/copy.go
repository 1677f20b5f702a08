package statedb

import (
	"errors"
	"fmt"
	"os"

	"go.etcd.io/bbolt"
)

// Copy creates a state file at to from the readable contents of from, which is not modified. whole reports whether
// all data was recovered intact. Corrupt values are reflected only in whole, so consumers must validate them.
func Copy(from, to string) (whole bool, err error) {
	// Read everything into memory first. A bucket with a corrupt page tree is skipped, and the checksums are not
	// copied, because Apply computes new ones.
	buckets := map[string]map[string][]byte{}
	whole = verify(from) == nil
	err = viewReadOnly(from, false /* loadFreelist */, func(f *os.File, pageSize int64, tx *bbolt.Tx) error {
		checker, err := newPageChecker(f, pageSize, tx)
		if err != nil {
			return err
		}
		return tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if checker.checkBucket(b) == nil && string(name) != sumBucket {
				buckets[string(name)] = readableEntries(b)
			}
			return nil
		})
	})
	if err != nil {
		return false, err
	}

	// An interrupted copy may have left a file behind.
	if err := os.Remove(to); err != nil && !errors.Is(err, os.ErrNotExist) {
		return false, fmt.Errorf("copy state file: %w", err)
	}
	db, err := Open(to)
	if err != nil {
		return false, err
	}

	for name, kv := range buckets {
		if err := db.Apply(name, kv, nil); err != nil {
			return false, errors.Join(err, db.Close())
		}
	}
	return whole, db.Close()
}

// readableEntries returns a bucket's contents up to the first entry that makes bbolt panic.
func readableEntries(b *bbolt.Bucket) map[string][]byte {
	kv := map[string][]byte{}
	defer func() { _ = recover() }()
	_ = b.ForEach(func(k, v []byte) error {
		// Copying the value may panic, so it precedes the creation of the key.
		v = append([]byte{}, v...)
		kv[string(k)] = v
		return nil
	})
	return kv
}

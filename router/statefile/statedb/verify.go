package statedb

import (
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/fnv"
	"io"
	"os"
	"runtime/debug"
	"time"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

// sumBucket holds a checksum of every other bucket, because bbolt checksums only its two meta pages. A checksum is
// the XOR of the hashes of all key-value pairs. Apply updates it and Open verifies it, which detects flipped bits,
// lost pages and truncation.
const sumBucket = "sum"

// corruptError means that a state file is corrupt.
type corruptError struct{ cause error }

func (e *corruptError) Error() string { return e.cause.Error() }
func (e *corruptError) Unwrap() error { return e.cause }

// IsDamaged reports whether Open failed because the file is corrupt.
func IsDamaged(err error) bool {
	var d *corruptError
	return errors.As(err, &d)
}

// wrapOpenError translates an error of bbolt.Open. bbolt reports a file that another process has locked as a timeout.
func wrapOpenError(path string, err error) error {
	if errors.Is(err, berrors.ErrTimeout) {
		return ErrLocked
	}
	return fmt.Errorf("open state file %s: %w", path, err)
}

// errOneMeta means that one of the two meta pages, which bbolt writes alternately, is corrupt. The last transaction
// may be lost, but the rest of the file is intact.
var errOneMeta = errors.New("one of the meta pages is damaged")

// verifyMetaPages verifies both meta pages, because bbolt silently falls back to the other if one is corrupt. After the
// 16-byte page header, a meta page holds, in native byte order: the magic number, version, page size and flags (4
// bytes each); the root bucket, its sequence, the freelist page, the page count and the transaction ID (8 bytes
// each); and an FNV-1a hash of those fields.
func verifyMetaPages(f io.ReaderAt, pageSize int64) error {
	const headerSize, fieldsSize = 16, 56
	page := make([]byte, headerSize+fieldsSize+8)
	for pageID := range int64(2) {
		if _, err := f.ReadAt(page, pageID*pageSize); err != nil {
			return err
		}
		h := fnv.New64a()
		h.Write(page[headerSize : headerSize+fieldsSize])
		if h.Sum64() != binary.NativeEndian.Uint64(page[headerSize+fieldsSize:]) {
			return errOneMeta
		}
	}
	return nil
}

// verify checks the whole file at path, if it exists, without changing it. It returns errOneMeta if only one of bbolt's
// two meta pages is corrupt. The file is still usable then, but may lack its last transaction.
func verify(path string) error {
	fi, err := os.Stat(path)
	empty := err == nil && fi.Size() == 0
	if empty || errors.Is(err, os.ErrNotExist) {
		return nil
	}

	// true loads the list of free pages, for checkFreeList.
	return viewReadOnly(path, true, func(file *os.File, pageSize int64, tx *bbolt.Tx) error {
		// Detect I/O errors now: through the memory map they would be faults, which look like corruption.
		if _, err := io.Copy(io.Discard, file); err != nil {
			return err
		}

		// Check the structure of all pages before bbolt reads any bucket through them.
		checker, err := newPageChecker(file, pageSize, tx)
		if err != nil {
			return err
		}
		// checker.used has an element for each page that the file really has.
		if fileSize := int64(len(checker.used)) * pageSize; fileSize < tx.Size() {
			return fmt.Errorf("the file is truncated to %d of %d bytes", fileSize, tx.Size())
		}
		if err := tx.ForEach(func(_ []byte, b *bbolt.Bucket) error { return checker.checkBucket(b) }); err != nil {
			return err
		}

		// Compare each bucket with its checksum, and count both, because a checksum without a bucket reveals a loss.
		buckets, sums := 0, 0
		err = tx.ForEach(func(name []byte, b *bbolt.Bucket) error {
			if string(name) == sumBucket {
				return b.ForEach(func(_, _ []byte) error { sums++; return nil })
			}

			buckets++
			// If the bucket of checksums is missing, this panics, which viewReadOnly reports as corruption.
			want := tx.Bucket([]byte(sumBucket)).Get(name)
			have, err := sumOf(b)
			if err == nil && (len(want) != 8 || binary.BigEndian.Uint64(want) != have) {
				err = fmt.Errorf("bucket %q is corrupt", name)
			}
			return err
		})
		if err != nil {
			return err
		}

		// A new file has transaction ID 1, and every later transaction stores a checksum.
		lostAll := sums == 0 && tx.ID() > 1
		if buckets != sums || lostAll {
			return errors.New("a bucket is missing")
		}

		if err := checker.checkFreeList(); err != nil {
			return err
		}

		// This comes last, because errOneMeta promises that everything else is intact.
		return verifyMetaPages(file, pageSize)
	})
}

// viewReadOnly opens the bbolt file at path read-only, and calls view in a transaction. It reports panics and errors as
// corruption, with three exceptions: an I/O error, a lock that another process holds, and errOneMeta, with which view
// says that the file is damaged but usable.
func viewReadOnly(
	path string, loadFreelist bool, view func(f *os.File, pageSize int64, tx *bbolt.Tx) error,
) (err error) {
	// Corrupt data can make bbolt panic, and reading the memory map of a truncated file faults. The inner call turns
	// such faults into panics now, and the deferred one restores the previous setting.
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = &corruptError{fmt.Errorf("read state file %s: %v", path, p)}
		}
	}()

	db, file, err := openBolt(path, bbolt.Options{ReadOnly: true, PreLoadFreelist: loadFreelist})
	isIOError := func(err error) bool { _, ok := errors.AsType[*os.PathError](err); return ok }
	switch {
	case errors.Is(err, berrors.ErrTimeout), isIOError(err):
		return wrapOpenError(path, err)
	case err != nil:
		return &corruptError{fmt.Errorf("open state file %s: %w", path, err)}
	}

	err = db.View(func(tx *bbolt.Tx) error { return view(file, int64(db.Info().PageSize), tx) })
	// A panic in view skips this, and leaves the file open and mapped. The file counts as corrupt then, and is moved
	// aside.
	if cerr := db.Close(); cerr != nil && err == nil {
		return fmt.Errorf("close state file: %w", cerr)
	}

	switch {
	case err == nil, errors.Is(err, errOneMeta):
		return err
	case isIOError(err):
		return wrapOpenError(path, err)
	}
	return &corruptError{fmt.Errorf("read state file %s: %w", path, err)}
}

func sumOf(b *bbolt.Bucket) (sum uint64, err error) {
	err = b.ForEach(func(k, v []byte) error {
		sum ^= hashEntry(string(k), v)
		return nil
	})
	return sum, err
}

// getSum returns a bucket's stored checksum. It computes one if there is none, as for a new bucket.
func getSum(tx *bbolt.Tx, bucket string, b *bbolt.Bucket) (uint64, error) {
	if s := tx.Bucket([]byte(sumBucket)); s != nil {
		if v := s.Get([]byte(bucket)); len(v) == 8 {
			return binary.BigEndian.Uint64(v), nil
		}
	}
	return sumOf(b)
}

func putSum(tx *bbolt.Tx, bucket string, sum uint64) error {
	s, err := tx.CreateBucketIfNotExists([]byte(sumBucket))
	if err != nil {
		return err
	}
	return s.Put([]byte(bucket), binary.BigEndian.AppendUint64(nil, sum))
}

// hashEntry returns an entry's share of the checksum. It includes the key's length, so that the boundary between key
// and value counts.
func hashEntry(k string, v []byte) uint64 {
	h := sha256.New()
	h.Write(binary.BigEndian.AppendUint32(nil, uint32(len(k))))
	h.Write([]byte(k))
	h.Write(v)
	return binary.BigEndian.Uint64(h.Sum(nil))
}

// openWritable opens a verified file. bbolt panics if it still finds an error in the freelist. An undetected error
// there would let new data overwrite old, which the next Open detects. (Without a stored freelist, bbolt would scan
// for free pages in its own goroutine, whose panics cannot be recovered.)
func openWritable(path string) (d *DB, err error) {
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	defer func() {
		if p := recover(); p != nil {
			err = &corruptError{fmt.Errorf("open state file %s: %v", path, p)}
		}
	}()

	d = &DB{failedCh: make(chan struct{})}
	if d.bolt, d.file, err = openBolt(path, bbolt.Options{}); err != nil {
		return nil, wrapOpenError(path, err)
	}
	return d, nil
}

// openBolt opens a database, waiting up to a second for its lock. It also returns the file, which bbolt does not
// expose.
func openBolt(path string, opts bbolt.Options) (db *bbolt.DB, file *os.File, err error) {
	opts.Timeout = time.Second
	opts.OpenFile = func(name string, flag int, mode os.FileMode) (_ *os.File, err error) {
		file, err = os.OpenFile(name, flag, mode)
		return file, err
	}

	db, err = bbolt.Open(path, 0o600, &opts)
	return db, file, err
}

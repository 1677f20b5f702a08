package statedb

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"os"
	"slices"

	"go.etcd.io/bbolt"
)

// pageChecker validates the page tree of each bucket. bbolt trusts page headers, so a corrupt one can make it loop
// forever or free four billion pages. Its own Check trusts them too, and runs in a goroutine whose faults crash the
// process.
type pageChecker struct {
	file     io.ReaderAt
	tx       *bbolt.Tx
	pageSize int64
	used     []bool // indexed by page ID
}

// newPageChecker validates the tree of the root bucket.
func newPageChecker(f *os.File, pageSize int64, tx *bbolt.Tx) (*pageChecker, error) {
	fi, err := f.Stat()
	if err != nil {
		return nil, err
	}
	p := &pageChecker{file: f, tx: tx, pageSize: pageSize, used: make([]bool, min(tx.Size(), fi.Size())/pageSize)}
	p.used[0], p.used[1] = true, true // the meta pages
	return p, p.checkBucket(tx.Cursor().Bucket())
}

// checkBucket validates a bucket's tree. Call it before reading from the bucket.
func (p *pageChecker) checkBucket(b *bbolt.Bucket) error {
	// An inline bucket is stored in its parent's page.
	if b.Root() == 0 {
		return nil
	}
	return p.checkTree(uint64(b.Root()))
}

// checkTree validates a page and its descendants. A branch element has 16 bytes, of which the last 8 are the ID of a
// child page.
func (p *pageChecker) checkTree(id uint64) error {
	const branch = 1
	flags, elements, err := p.claimPage(id)
	// A leaf page has no children.
	if err != nil || flags != branch {
		return err
	}

	children := make([]byte, 16*int(elements))
	if _, err := p.file.ReadAt(children, int64(id)*p.pageSize+pageHeaderSize); err != nil {
		return err
	}
	for e := range slices.Chunk(children, 16) {
		if err := p.checkTree(binary.NativeEndian.Uint64(e[8:])); err != nil {
			return err
		}
	}
	return nil
}

// pageHeaderSize is the size of a page header. It holds, in native byte order, the page ID (8 bytes), the flags and
// element count (2 bytes each), and the number of overflow pages (4 bytes).
const pageHeaderSize = 16

// claimPage marks a page and its overflow pages as used. It fails if they are out of bounds or already used.
func (p *pageChecker) claimPage(id uint64) (flags, elements uint16, err error) {
	if id >= uint64(len(p.used)) {
		return 0, 0, fmt.Errorf("page %d is past the end of the file", id)
	}

	// The header has the page's ID (8 bytes), its flags (2), and the numbers of its elements (2) and overflow pages
	// (4).
	head := make([]byte, pageHeaderSize)
	if _, err := p.file.ReadAt(head, int64(id)*p.pageSize); err != nil {
		return 0, 0, err
	}
	storedID := binary.NativeEndian.Uint64(head)
	flags, elements = binary.NativeEndian.Uint16(head[8:]), binary.NativeEndian.Uint16(head[10:])
	overflowPages := uint64(binary.NativeEndian.Uint32(head[12:]))
	if storedID != id {
		return 0, 0, fmt.Errorf("page %d says that it is page %d", id, storedID)
	}

	// A page that is referenced twice reveals a cycle or an overlap, so this also bounds the recursion of checkTree.
	for i := id; i <= id+overflowPages; i++ {
		if i >= uint64(len(p.used)) {
			return 0, 0, fmt.Errorf("page %d extends past the end of the file", id)
		}
		if p.used[i] {
			return 0, 0, fmt.Errorf("page %d is referenced twice", i)
		}
		p.used[i] = true
	}
	return flags, elements, nil
}

// checkFreeList validates the free pages and the pages that list them. Call it after checkBucket for all buckets. The
// latest meta page points to that list; see verifyMetaPages for its layout.
func (p *pageChecker) checkFreeList() error {
	// Transactions alternate between the two meta pages, so the transaction ID selects the latest one. Read from it the
	// ID of the page that lists the free ones. It follows four fields of 4 bytes and the 16 of the root bucket.
	const freelistOffset = pageHeaderSize + 32
	listPageID := make([]byte, 8)
	if _, err := p.file.ReadAt(listPageID, int64(p.tx.ID()%2)*p.pageSize+freelistOffset); err != nil {
		return err
	}
	if _, _, err := p.claimPage(binary.NativeEndian.Uint64(listPageID)); err != nil {
		return err
	}

	// No free page may be in use.
	free := 0
	for i, used := range p.used {
		page, err := p.tx.Page(i)
		if err != nil {
			return err
		}
		if page.Type == "free" {
			free++
			if used {
				return fmt.Errorf("page %d is in use and free", i)
			}
		}
	}

	// The list is longer than this count if it names a page twice, or one beyond the end of the file.
	if free != p.tx.DB().Stats().FreePageN {
		return errors.New("the freelist is inconsistent")
	}
	return nil
}

package mesh

import (
	"bytes"
	"context"
	"sync"
	"time"

	"weft/internal/wait"
)

const (
	// flushDelay collects a burst of changes for one write.
	flushDelay = 200 * time.Millisecond
	// diskPause is the retry delay after a failed write.
	diskPause = 5 * time.Second
	// dirtyMax is the queue length above which a sync flushes the queue before it reads more entries.
	dirtyMax = 4096
)

// diskQueue writes data received from peers to disk asynchronously.
type diskQueue struct {
	*shared
	wake    chan struct{} // wakes run
	flushMu sync.Mutex    // held during a write; locked before mu

	mu    sync.Mutex // guards dirty; shadows shared.mu
	dirty map[diskKey]dirtyValue
}

type diskKey struct{ bucket, key string }

type dirtyValue struct {
	raw []byte // nil: delete the key
	// mayExist means that the key may exist on disk. Otherwise a key that is added and deleted while the disk is
	// failing leaves nothing to write.
	mayExist bool
}

// These are the values of dirtyValue.mayExist.
const (
	maybeOnDisk = true
	notOnDisk   = false
)

// put queues a write.
func (q *diskQueue) put(bucket, key string, value []byte, mayExist bool) {
	q.enqueue(diskKey{bucket, key}, dirtyValue{value, mayExist})
}

// remove queues a deletion.
func (q *diskQueue) remove(bucket, key string, mayExist bool) {
	q.enqueue(diskKey{bucket, key}, dirtyValue{mayExist: mayExist})
}

// enqueue queues a change, in place of any earlier one of its key.
func (q *diskQueue) enqueue(k diskKey, v dirtyValue) {
	q.mu.Lock()
	defer q.mu.Unlock()

	// A queued change has not reached the disk, so what was known when it was queued still holds.
	if old, ok := q.dirty[k]; ok {
		v.mayExist = old.mayExist
	}
	if v.raw == nil && !v.mayExist {
		delete(q.dirty, k)
		return
	}
	q.dirty[k] = v
	wait.Signal(q.wake)
}

// dropStored cancels the queued writes whose values are already in stored, the bucket's content on disk.
func (q *diskQueue) dropStored(bucket string, stored map[string][]byte) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for key, raw := range stored {
		if v := q.dirty[diskKey{bucket, key}]; v.raw != nil && bytes.Equal(v.raw, raw) {
			delete(q.dirty, diskKey{bucket, key})
		}
	}
}

// run writes queued changes shortly after they arrive, and once more when ctx is cancelled.
func (q *diskQueue) run(ctx context.Context) {
	for {
		select {
		case <-ctx.Done():
			q.flush()
			return
		case <-q.wake:
		}

		for pause := flushDelay; ; pause = diskPause {
			_ = wait.Sleep(ctx, pause)
			// A failed write can wait for a retry: the data is still in memory, and peers have copies.
			if q.flush() || ctx.Err() != nil {
				break
			}
		}
	}
}

func (q *diskQueue) flushIfLong() {
	if q.queueLen() > dirtyMax {
		q.flush()
	}
}

func (q *diskQueue) queueLen() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return len(q.dirty)
}

// flush writes all queued changes and reports whether it succeeded. Failed changes stay queued.
func (q *diskQueue) flush() (ok bool) {
	q.flushMu.Lock()
	defer q.flushMu.Unlock()

	// Take the whole queue, so that put does not wait for the disk.
	q.mu.Lock()
	dirty := q.dirty
	q.dirty = make(map[diskKey]dirtyValue)
	q.mu.Unlock()

	ok = true
	// A Store changes one bucket at a time.
	for _, bucket := range []string{bucketKeyring, bucketLog, bucketMesh} {
		put := make(map[string][]byte)
		del := []string(nil)
		for k, v := range dirty {
			switch {
			case k.bucket != bucket:
			case v.raw == nil:
				del = append(del, k.key)
			default:
				put[k.key] = v.raw
			}
		}
		if len(put)+len(del) == 0 {
			continue
		}

		// The keyring may have a store of its own, so that it survives the loss of the state file.
		store := q.opts.Store
		if bucket == bucketKeyring {
			store = q.opts.KeyringStore
		}
		if err := store.Apply(bucket, put, del); err != nil {
			ok = false
			q.counters.add("store_failed")
			q.log.Error("cannot write mesh state", "bucket", bucket, "err", err)
			q.requeue(bucket, dirty)
		}
	}
	return ok
}

// requeue restores the changes that could not be written, without overwriting newer ones.
func (q *diskQueue) requeue(bucket string, dirty map[diskKey]dirtyValue) {
	q.mu.Lock()
	defer q.mu.Unlock()

	for k, v := range dirty {
		if k.bucket != bucket {
			continue
		}
		if newer, again := q.dirty[k]; again {
			v = dirtyValue{newer.raw, newer.mayExist || v.mayExist}
		}
		q.dirty[k] = v
	}
}

package mesh

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// Changes that cancel each other do not accumulate while the disk is failing, and the disk has the correct
// contents once it recovers.
func TestDiskQueueIsBounded(t *testing.T) {
	noRace(t)
	m := quietMesh(t, secret.New())
	store := m.opts.Store.(*disk)
	author := newLogAuthor(t, m.opts.Secret)
	const names = 50

	for e := range 40 {
		if e == 2 {
			// The earlier writes now need to be deleted.
			store.refuse(errPowerCut)
		}
		var es []oplog.Entry
		es = append(es, author.names(t, uint64(e+1)<<32, names, 0, func(i int) []byte { return fmt.Appendf(nil, "%d/%d", e, i) })...)
		if _, err := m.logs.merge(es, gossipFrom(author.id.ID())); err != nil {
			t.Fatal(err)
		}
		m.disk.flush()

		// Hosts also join and are forgotten.
		for range 3 {
			raw, err := SignRecord(newIdentity(t), m.opts.Secret, Record{Epoch: 1, ProtoMin: 1, ProtoMax: 1})
			if err != nil {
				t.Fatal(err)
			}
			rec, err := VerifyRecord(raw, m.opts.Secret)
			if err != nil {
				t.Fatal(err)
			}
			m.mu.Lock()
			m.members.storeRecordLocked(rec, raw, secondHand)
			m.members.forgetHostsLocked(rec.ID())
			m.mu.Unlock()
		}
	}
	if n := m.Stats().DiskQueue; n > 2*names+3*2 {
		t.Errorf("%d values are queued for the disk", n)
	}

	store.refuse(nil)
	if !m.disk.flush() || m.Stats().DiskQueue != 0 {
		t.Error("the queue is not empty after the disk has recovered")
	}
	held := m.logs.replica.Log(author.id.ID())
	own := len(m.logs.replica.Log(m.id))
	if len(store.buckets[bucketLog]) != names+own || len(held) != names {
		t.Errorf("%d entries are on the disk, %d held", len(store.buckets[bucketLog]), len(held)+own)
	}
	for _, e := range held {
		if string(store.buckets[bucketLog][e.Key()]) != string(e.Raw()) {
			t.Fatalf("entry %d is not on the disk", e.Seq)
		}
	}
	for k := range store.buckets[bucketMesh] {
		if strings.HasPrefix(k, keyPeer) {
			t.Errorf("%s is on the disk", k)
		}
	}
}

// busyDisk is a Store that calls a function during each write.
type busyDisk struct {
	*disk
	beside func()
}

func (d *busyDisk) Apply(bucket string, put map[string][]byte, del []string) error {
	if d.beside != nil {
		d.beside()
	}
	return d.disk.Apply(bucket, put, del)
}

// A key is on disk, a write of its new value fails, and the key is then deleted. The deletion reaches the disk.
func TestDeleteAfterFailedWrite(t *testing.T) {
	m := quietMesh(t, secret.New())
	store := &busyDisk{disk: m.opts.Store.(*disk)}
	m.opts.Store = store
	author := newLogAuthor(t, m.opts.Secret)
	entry := author.epoch(t, 10, 1, 0)[0]
	wait := func(raw []byte, there bool) {
		m.disk.enqueue(diskKey{bucketLog, entry.Key()}, dirtyValue{raw, there})
	}

	wait(entry.Raw(), false)
	if !m.disk.flush() {
		t.Fatal("the first write failed")
	}

	wait(nil, true)
	store.refuse(errors.New("no space left"))
	store.beside = func() { wait(entry.Raw(), false) }
	if m.disk.flush() {
		t.Fatal("a write to a failing disk succeeded")
	}

	store.refuse(nil)
	store.beside = nil
	wait(nil, false)
	m.disk.flush()
	if _, there := store.buckets[bucketLog][entry.Key()]; there {
		t.Error("the deleted key is still on disk, and would reappear after a restart")
	}
}

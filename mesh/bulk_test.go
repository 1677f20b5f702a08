package mesh

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"weft/dev/testenv"
)

// watchedDisk records how many bytes are in memory but not yet on disk.
type watchedDisk struct {
	*disk
	mesh    *Mesh
	written int
	unsaved int // the maximum so far
}

func (d *watchedDisk) Apply(bucket string, put map[string][]byte, del []string) error {
	if bucket == bucketLog && d.mesh != nil {
		d.mesh.mu.Lock()
		d.unsaved = max(d.unsaved, held(d.mesh)-d.written)
		d.mesh.mu.Unlock()
		for _, b := range put {
			d.written += len(b)
		}
	}
	return d.disk.Apply(bucket, put, del)
}

// A joining host receives 100,000 records of 100 bytes. The disk applies backpressure to the sync, so memory never
// holds much more than the disk does.
func TestBulkSyncWaitsForDisk(t *testing.T) {
	if testing.Short() {
		t.Skip("creates and verifies 100,000 signatures")
	}
	testenv.Heavy(t)

	bubble(t, func(t *testing.T, w *world) {
		const records, each = 100_000, 4000
		w.log = slog.New(slog.DiscardHandler)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		advance(time.Second)
		a.mesh.mu.Lock()
		for i := range records / each {
			s := newLogAuthor(t, w.secret)
			hold(t, a.mesh.logs.replica, w.secret, s.names(t, 1<<32, each+1, 0, func(j int) []byte { return fmt.Appendf(nil, "%050d%050d", i, j) }))
		}
		held := held(a.mesh)
		a.mesh.mu.Unlock()

		d := &watchedDisk{disk: b.disk}
		b.launch(func(o *Options) { o.Store, o.Targets = d, []string{a.target()} })
		d.mesh = b.mesh
		took := w.within(2*time.Minute, "the same logs", func() bool { return oneMesh(a, b) })
		t.Logf("%.1f MB after %v, of which at most %.1f MB waited for the disk", float64(held)/1e6, took, float64(d.unsaved)/1e6)
		if d.unsaved == 0 || d.unsaved > 2<<20 {
			t.Errorf("%d bytes of %d waited for the disk", d.unsaved, held)
		}
		st := b.mesh.State()
		n := 0
		for _, es := range st.Logs {
			n += len(es)
		}
		if n < records {
			t.Errorf("got %d records, want at least %d", n, records)
		}
	})
}

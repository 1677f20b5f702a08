package mesh

import (
	"fmt"
	"log/slog"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/mesh/oplog"
)

// holding gives the hosts the oplogs of authors that are no longer running. Each oplog may have up to the maximum
// size.
func (w *world) holding(bs []*box, authors, each int) {
	w.t.Helper()
	for i := range authors {
		log := newLogAuthor(w.t, w.secret).names(w.t, 1<<32, each, 0, func(j int) []byte { return fmt.Appendf(nil, "%d-%d", i, j) })
		for _, x := range bs {
			x.mesh.mu.Lock()
			hold(w.t, x.mesh.logs.replica, w.secret, log)
			x.mesh.mu.Unlock()
		}
	}
}

// A joining host with several targets receives all oplogs from each of them concurrently, and reports none of them
// for the duplicates.
//
//weft:stage long-simulations
func TestDuplicateEntriesFromSeveralTargets(t *testing.T) {
	testenv.Heavy(t)
	bubble(t, func(t *testing.T, w *world) {
		w.log = slog.New(slog.DiscardHandler)
		bs := w.meet(3)
		w.holding(bs, 7, oplog.MaxSnapshot)

		n := w.box("new")
		n.join(bs...)
		w.within(time.Minute, "the join", func() bool { return n.sees(bs[0]) == Alive && n.root() == bs[0].root() })
		w.within(time.Second, "three joins", func() bool { return n.mesh.Counters()["joins"] == 3 })
		if got := n.mesh.Rejections(); len(got) > 0 {
			t.Errorf("unexpected rejections: %v", got)
		}
		for _, x := range n.mesh.Targets() {
			if x.State != TargetEstablished {
				t.Errorf("target = %+v, want established", x)
			}
		}
	})
}

// A member that keeps replaying long superseded epochs changes nothing. The epochs are neither kept nor written to
// disk, and the member is reported.
//
//weft:stage long-simulations
func TestRogueReplaysOldEpochs(t *testing.T) {
	testenv.Slow(t)
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		b := bs[1]
		r := newRogue(t, w, bs[0])
		w.within(20*time.Second, "three hosts", func() bool { return oneMesh(append(bs, r.box)...) })
		author := newLogAuthor(t, w.secret)
		old := [][]oplog.Entry{author.epoch(t, 1<<32, 1000, 0), author.epoch(t, 2<<32, 1000, 0)}
		b.mesh.mu.Lock()
		hold(t, b.mesh.logs.replica, w.secret, author.epoch(t, 3<<32, 3, 0))
		b.mesh.mu.Unlock()
		advance(5 * time.Second)
		before := b.mesh.Stats()
		told := func(times int) (es []oplog.Entry) {
			for range times {
				for _, ps := range old {
					es = append(es, ps...)
				}
			}
			return es
		}

		if err := r.runSync(b, nil, told(1)); err != nil {
			t.Fatal(err)
		}
		if s := b.mesh.Stats(); s.LogBytes != before.LogBytes || s.Entries != before.Entries || s.DiskQueue != 0 {
			t.Errorf("replayed epochs changed the statistics from %+v to %+v", before, s)
		}
		// An honest host may simply be out of date.
		if got := b.rejected(r); len(got) > 0 {
			t.Errorf("a single replay was rejected: %v", got)
		}

		if err := r.runSync(b, nil, told(maxUnwanted/2000+1)); err == nil || b.rejected(r)[reasonFlood] == 0 {
			t.Errorf("repeated replays are not stopped: %v, rejected %v", err, b.rejected(r))
		}
	})
}

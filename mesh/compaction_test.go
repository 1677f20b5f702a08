package mesh

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/oplog"
)

// Compaction drops obsolete grants from an oplog. A host that was offline recognizes them as compacted rather than
// lost. If the author's disk is restored from before or after the compaction, its peers send it only the entries
// that it really lost.
func TestCompactedGrantsAreNotRecovered(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(4)
		a, b, c, d := bs[0], bs[1], bs[2], bs[3]
		w.within(10*time.Second, "four hosts", func() bool { return oneMesh(bs...) })
		gone := func(payload []byte) bool { return strings.HasPrefix(string(payload), "old") }
		launch := func() { b.launch(func(o *Options) { o.Obsolete = func() func([]byte) bool { return gone } }) }
		b.kill()
		launch()
		w.within(10*time.Second, "four hosts again", func() bool { return oneMesh(bs...) })

		grants := func(x *box) (out []string) {
			for _, e := range x.mesh.State().Logs[b.id.ID()] {
				if e.Kind == oplog.KindIPAM {
					out = append(out, string(e.Payload))
				}
			}
			return out
		}
		up := bs
		same := func(what string, want ...string) {
			t.Helper()
			w.within(20*time.Second, what, func() bool {
				// The grants are sorted, because recovered ones come last.
				for _, x := range up {
					if got := grants(x); !slices.Equal(slices.Sorted(slices.Values(got)), slices.Sorted(slices.Values(want))) {
						return false
					}
				}
				return oneMesh(bs...) || len(up) < len(bs)
			})
		}
		write := func(payloads ...string) {
			t.Helper()
			for _, p := range payloads {
				if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte(p)}); err != nil {
					t.Fatal(err)
				}
			}
		}

		write("old 1", "kept", "old 2")
		same("written", "old 1", "kept", "old 2")

		// Host c stops while it holds the epoch that will be compacted.
		c.kill()
		up = []*box{a, b, d}
		before := b.disk.copy()
		b.mesh.Compact()
		same("compacted", "kept")
		if n := len(b.mesh.logs.replica.Log(b.id.ID())); n > 4 {
			t.Errorf("a log of %d entries", n)
		}

		// Host d stops while it holds the first compacted oplog.
		d.kill()
		up = []*box{a, b}
		for i := range 3 {
			write(fmt.Sprint("new ", i), fmt.Sprint("old ", 10+i))
			b.mesh.Compact()
			same("compacted again", append([]string{"kept"}, strings.Split("new 0,new 1,new 2", ",")[:i+1]...)...)
		}

		want := []string{"kept", "new 0", "new 1", "new 2"}
		c.launch()
		d.launch()
		up = bs
		same("two hosts return", want...)
		if rs := a.mesh.Rejections(); len(rs) > 0 {
			t.Errorf("rejections = %v, want none", rs)
		}

		after := b.disk.copy()
		write("new 3")
		want = append(want, "new 3")
		same("one more", want...)

		for name, disk := range map[string]*disk{"before": before, "after": after} {
			b.crash()
			b.host.Up()
			b.disk = disk
			launch()
			same("a disk from "+name+" the compaction", want...)
		}
	})
}

// A host compacts its oplog, and its disk is then restored to an earlier point in the current epoch. Only the
// entries that it had at that point count as compacted.
func TestRestoreWithinCompactedEpoch(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		b := bs[1]
		gone := func(payload []byte) bool { return strings.HasPrefix(string(payload), "old") }
		launch := func() { b.launch(func(o *Options) { o.Obsolete = func() func([]byte) bool { return gone } }) }
		b.kill()
		launch()
		w.within(10*time.Second, "three hosts", func() bool { return oneMesh(bs...) })

		if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("old")}, oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("kept")}); err != nil {
			t.Fatal(err)
		}
		w.within(10*time.Second, "written", func() bool { return oneMesh(bs...) })

		b.mesh.Compact()
		w.within(10*time.Second, "compacted", func() bool {
			return oneMesh(bs...) && slices.ContainsFunc(bs[0].mesh.State().Logs[b.id.ID()], func(e oplog.Entry) bool { return e.Kind == oplog.KindCompacted })
		})

		disk := b.disk.copy()
		if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("given since")}); err != nil {
			t.Fatal(err)
		}
		w.within(10*time.Second, "written, too", func() bool { return oneMesh(bs...) })

		b.crash()
		b.host.Up()
		b.disk = disk
		launch()
		w.within(20*time.Second, "all entries on all hosts", func() bool {
			for _, x := range bs {
				if !slices.ContainsFunc(x.mesh.State().Logs[b.id.ID()], func(e oplog.Entry) bool { return string(e.Payload) == "given since" }) {
					return false
				}
			}
			return oneMesh(bs...)
		})
	})
}

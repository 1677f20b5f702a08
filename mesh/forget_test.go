package mesh

import (
	"sync/atomic"
	"testing"
	"time"

	"weft/peer"
)

func TestFormerHostIsForgottenForGood(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		var removed atomic.Bool
		isRemoved := func(o *Options) { o.IsRemoved = func(peer.ID) bool { return removed.Load() } }
		a.found(isRemoved)
		b.join(a)
		w.within(time.Minute, "one mesh", func() bool { return oneMesh(a, b) })
		id, outdated := b.id.ID(), a.mesh.State()
		keeps := func(when string, st *State) {
			t.Helper()
			a.mesh.ForgetHosts(st, []peer.ID{id})
			if a.sees(b) == -1 || a.mesh.IsForgotten(id) {
				t.Fatalf("the host is forgotten %s", when)
			}
		}
		b.append("web")
		advance(time.Second)
		keeps("while it is alive", a.mesh.State())

		b.stop()
		removed.Store(true)
		advance(time.Second)
		keeps("just after a session", a.mesh.State())
		advance(returnGrace)
		keeps("although its oplog has grown since it was judged", outdated)

		var changed atomic.Bool
		w.setWatch(func(*box) { changed.Store(true) })
		a.mesh.ForgetHosts(a.mesh.State(), []peer.ID{id})
		if !a.mesh.IsForgotten(id) || !changed.Load() || a.mesh.Counters()["hosts_forgotten"] != 1 {
			t.Errorf("forgotten: %t, reported: %t, counters %v", a.mesh.IsForgotten(id), changed.Load(), a.mesh.Counters())
		}

		a.quit()
		a.launch(isRemoved)
		advance(time.Second)
		if a.sees(b) != -1 || len(a.mesh.State().Logs[id]) > 0 {
			t.Error("the host is back after a restart")
		}
	})
}

package mesh

import (
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/oplog"
)

// hasResetNotice reports whether a host has the notice that it has left the mesh permanently.
func (b *box) hasResetNotice() bool {
	return slices.ContainsFunc(noticeTexts(b.mesh.State()), func(n string) bool { return strings.Contains(n, "weft reset --force") })
}

// seesDeparted reports whether b knows that x has departed.
func (b *box) seesDeparted(x *box) bool {
	es := b.mesh.State().Logs[x.id.ID()]
	return len(es) == 0 || slices.ContainsFunc(es, func(e oplog.Entry) bool { return e.Kind == oplog.KindDepart })
}

// depart resets a host but keeps its identity. If removed is set, the other hosts delete its oplog.
func (w *world) depart(b *box, removed bool, others ...*box) {
	w.t.Helper()
	if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindDepart, Payload: nil}); err != nil {
		w.t.Fatal(err)
	}
	w.within(10*time.Second, "the departure", func() bool { return others[0].seesDeparted(b) && others[len(others)-1].seesDeparted(b) })
	if n := noticeTexts(b.mesh.State()); len(n) > 0 {
		w.t.Errorf("while it leaves: %q", n)
	}

	b.stop()
	advance(time.Minute)
	for _, x := range others {
		// Remove the oplog, as the periodic check does after a day.
		if removed {
			x.mesh.mu.Lock()
			x.mesh.logs.expireDepartedLocked(time.Now())
			x.mesh.logs.expireDepartedLocked(time.Now().Add(departKeep))
			x.mesh.invalidateStateLocked()
			x.mesh.mu.Unlock()
		}
		if gone := len(x.mesh.State().Logs[b.id.ID()]) == 0; gone != removed {
			w.t.Fatalf("its log is removed at %s: %v", x.name, gone)
		}
	}
}

// A host is reset, and its disk is then restored from an older backup. Its peers still treat it as departed,
// whatever the number of its next epoch, and a notice tells its operator what to do.
func TestRestoredHostStaysDeparted(t *testing.T) {
	for name, tc := range map[string]struct {
		removed bool
		starts  int // after the backup
	}{
		"not yet removed, of its last epoch": {false, 0},
		"not yet removed, older":             {false, 2},
		"removed, of its last epoch":         {true, 0},
		"removed, older":                     {true, 2},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.log = slog.New(slog.DiscardHandler)
				bs := w.meet(3)
				a, b := bs[0], bs[2]
				if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("a grant")}, oplog.Draft{Kind: oplog.KindName, Payload: []byte("old")}); err != nil {
					t.Fatal(err)
				}
				w.within(20*time.Second, "replication", func() bool { return oneMesh(bs...) })
				backup := b.disk.copy()
				for range tc.starts {
					b.kill()
					advance(time.Second)
					b.join(a)
					w.within(20*time.Second, "back", func() bool { return oneMesh(bs...) })
				}

				w.depart(b, tc.removed, a, bs[1])
				b.disk = backup
				b.join(a)
				w.within(time.Minute, "known to all", func() bool {
					return b.hasResetNotice() && b.seesDeparted(b) && a.seesDeparted(b) && bs[1].seesDeparted(b) && a.root() == b.root() && a.root() == bs[1].root()
				})

				epoch := b.mesh.logs.own.Epoch()
				advance(noticeAge + time.Minute)
				if b.mesh.logs.own.Epoch() != epoch {
					t.Error("the host keeps opening epochs")
				}
				if !b.hasResetNotice() {
					t.Error("the notice has expired")
				}

				b.kill()
				advance(time.Second)
				// The host has no targets, so no peer informs it.
				b.join()
				w.within(time.Minute, "a notice after a restart", b.hasResetNotice)
			})
		})
	}
}

// A new host joins after another has been reduced to a tombstone. It treats that host's restored backup as a
// normal member until the other hosts inform both of them.
func TestRestoredDepartedHostJoinsNewHost(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.log = slog.New(slog.DiscardHandler)
		bs := w.meet(3)
		a, b := bs[0], bs[2]
		backup := b.disk.copy()
		w.depart(b, true, a, bs[1])
		n := w.box("new")
		n.join(a)
		w.within(20*time.Second, "the join", func() bool { return oneMesh(a, bs[1], n) })
		all := []*box{a, bs[1], n}

		w.cut([]*box{b}, []*box{a, bs[1]})
		b.disk = backup
		b.join(n)
		w.within(30*time.Second, "the restored host's admission", func() bool { return n.sees(b) == Alive && !n.seesDeparted(b) })
		w.within(30*time.Second, "one root", func() bool { return a.root() == n.root() && bs[1].root() == n.root() })

		before := n.mesh.Counters()["repairs"]
		// The restored host stops before any other host has reached it.
		b.kill()
		advance(time.Minute)
		if did := n.mesh.Counters()["repairs"] - before; did > 4 {
			t.Errorf("%d syncs in a minute without convergence", did)
		}

		b.launch()
		w.within(30*time.Second, "news of the departure", func() bool {
			return b.hasResetNotice() && !slices.ContainsFunc(all, func(x *box) bool { return !x.seesDeparted(b) || x.root() != b.root() })
		})
	})
}

// Hosts remember a departure across a restart, even alongside a later epoch that lacks it.
func TestTombstonesSurviveRestarts(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, other := w.box("host1"), w.box("host2")
		a.found()
		// A host without peers expires less.
		other.join(a)
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, other) })
		s := newLogAuthor(t, w.secret)
		id := s.id.ID()
		before := s.write(t, 10, 2, oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("a")},
			oplog.Draft{Kind: oplog.KindDepart})
		later := s.past(t, 20, []string{"a"}, []string{"b"})
		deals := func(ps []oplog.Entry) {
			t.Helper()
			told(t, a.mesh, other.id.ID(), ps)
		}
		restart := func(what string) {
			t.Helper()
			a.kill()
			a.join(other)
			w.within(10*time.Second, what, func() bool { return a.sees(other) == Alive })
			a.mesh.mu.Lock()
			defer a.mesh.mu.Unlock()
			if !a.mesh.logs.replica.HasDeparted(id) {
				t.Errorf("%s: the departure is forgotten", what)
			}
		}

		deals(before)
		a.mesh.mu.Lock()
		a.mesh.logs.expireDepartedLocked(time.Now())
		a.mesh.logs.expireDepartedLocked(time.Now().Add(departKeep))
		a.mesh.mu.Unlock()
		restart("removed")

		deals(later[:2])
		advance(10 * time.Second)
		restart("with part of a later epoch")

		deals(later[2:])
		advance(10 * time.Second)
		restart("with a later epoch")
		if es := a.mesh.State().Logs[id]; len(es) != 4 || es[3].Kind != oplog.KindDepart {
			t.Errorf("its log has %d entries", len(es))
		}
	})
}

package mesh

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// A departed host's oplog is eventually deleted, including from disk. A failed host's oplog is kept.
func TestDepartedHostsBecomeTombstones(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c, d := w.box("host1"), w.box("host2"), w.box("host3"), w.box("host4")
		a.found()
		for _, x := range []*box{b, c, d} {
			x.join(a)
		}
		w.within(10*time.Second, "four hosts", func() bool { return oneMesh(a, b, c, d) })
		c.append("web")
		d.append("db")
		w.within(5*time.Second, "names", func() bool { return len(a.names(d)) == 1 && len(b.names(c)) == 1 })

		d.crash()
		if _, err := c.mesh.Append(oplog.Draft{Kind: oplog.KindDepart}); err != nil {
			t.Fatal(err)
		}
		c.stop()
		gone := func(x *box) bool {
			_, known := x.mesh.State().Host(c.id.ID())
			return !known && x.mesh.State().Logs[c.id.ID()] == nil
		}
		w.within(20*time.Second, "left and failed", func() bool { return a.sees(c) == Stopped && a.sees(d) == Failed && b.sees(d) == Failed })

		learnt := time.Now()
		// look does what the periodic check does every 10 minutes.
		look := func(now time.Time) {
			for _, x := range []*box{a, b} {
				x.mesh.mu.Lock()
				x.mesh.logs.expireDepartedLocked(now)
				x.mesh.invalidateStateLocked()
				x.mesh.mu.Unlock()
			}
		}
		look(learnt)
		look(learnt.Add(departKeep - time.Hour))
		if gone(a) || a.mesh.State().Logs[c.id.ID()] == nil {
			t.Error("the oplog was deleted too early")
		}

		rests := true
		for _, x := range []*box{a, b} {
			x.mesh.opts.IsRequired = func(id peer.ID) bool { return rests && id == c.id.ID() }
		}
		look(learnt.Add(departKeep + time.Minute))
		if gone(a) || gone(b) {
			t.Error("the oplog was deleted while it is still required")
		}

		rests = false
		look(learnt.Add(departKeep + time.Minute))
		if !gone(a) || !gone(b) {
			t.Errorf("the oplog was not deleted after it expired\n%s", w.dump())
		}
		if len(a.names(d)) != 1 {
			t.Error("the log of a failed host is gone")
		}

		// After a restart, a peer knows only that the host has departed.
		advance(time.Second)
		b.kill()
		b.launch()
		w.within(10*time.Second, "back", func() bool { return oneMesh(a, b) })
		if !gone(b) {
			t.Error("the departed host reappears after a restart")
		}
		b.mesh.mu.Lock()
		departed := b.mesh.logs.replica.HasDeparted(c.id.ID())
		b.mesh.mu.Unlock()
		if !departed {
			t.Error("the departure is forgotten")
		}
	})
}

// At the limit of hosts, a join is refused with a notice, until a host that was reset has become a tombstone.
func TestRefusedForTooManyHosts(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.mu.Lock()
	left := newLogAuthor(t, m.opts.Secret)
	if err := m.logs.replica.AddHost(left.id.Public(), &oplog.Change{}); err != nil {
		t.Fatal(err)
	}
	for who := range oplog.MaxAuthors - 2 {
		if err := m.logs.replica.AddHost(fmt.Appendf(nil, "%032d", who), &oplog.Change{}); err != nil {
			t.Fatal(err)
		}
	}
	m.mu.Unlock()
	s := newLogAuthor(t, m.opts.Secret)
	raw, err := SignRecord(s.id, m.opts.Secret, Record{Epoch: 1, ProtoMin: 1, ProtoMax: 1})
	if err != nil {
		t.Fatal(err)
	}
	rec, err := VerifyRecord(raw, m.opts.Secret)
	if err != nil {
		t.Fatal(err)
	}
	told := func() bool {
		return slices.ContainsFunc(noticeTexts(m.State()), func(n string) bool { return strings.Contains(n, "cannot add another host") })
	}

	l := &link{conn: &trackedConn{tracker: newConnTracker()}, purpose: purposeJoin, id: rec.ID(), rec: rec, rawRecord: raw}
	if r := m.sessions.checkRoom(l); r == nil || reasonOf(r) != MeshFull {
		t.Errorf("the join is answered with %v, want a refusal", r)
	}
	if r := m.sessions.checkRoom(&link{purpose: purposeJoin, id: left.id.ID()}); r != nil {
		t.Errorf("a known host is refused: %v", r)
	}
	if !told() {
		t.Error("there is no notice")
	}

	m.mu.Lock()
	m.notices.clear("mesh-full")
	hold(t, m.logs.replica, m.opts.Secret, left.write(t, 1, 1, oplog.Draft{Kind: oplog.KindDepart}))
	m.logs.expireDepartedLocked(time.Now())
	m.logs.expireDepartedLocked(time.Now().Add(departKeep))
	m.invalidateStateLocked()
	m.mu.Unlock()
	if r := m.sessions.checkRoom(l); r != nil {
		t.Fatalf("the join is refused although there is a tombstone: %v", r)
	}
	if err := m.sessions.acceptPeer(l, hello{}); err != nil {
		t.Fatal(err)
	}
	if told() || !m.logs.replica.Knows(rec.ID()) {
		t.Error("the tombstone's slot was not reused")
	}
	if n := m.Counters()["graves_forgotten"]; n != 1 {
		t.Errorf("%d tombstones are counted as dropped to make room", n)
	}
}

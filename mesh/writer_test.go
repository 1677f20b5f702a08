package mesh

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// A host leaves when its epoch has no room for that entry, or while it is opening the next epoch. Its peers see it
// as Stopped anyway.
func TestLeaveAtTheEndOfAnEpoch(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		bs := []*box{a, b, c}
		b.fullState = func() []oplog.Draft { return nil }
		a.found()
		b.join(a)
		c.join(a)
		w.within(30*time.Second, "one mesh", func() bool { return oneMesh(bs...) })

		length := func() (n, snapshot int) {
			b.mesh.mu.Lock()
			defer b.mesh.mu.Unlock()
			log := b.mesh.logs.replica.Log(b.id.ID())
			begin, err := oplog.ParseEpochHeader(log[0].Payload)
			if err != nil {
				t.Error(err)
			}
			return len(log), int(begin.Snapshot)
		}
		for i := 0; ; i++ {
			n, snapshot := length()
			if n >= 2*snapshot+rotateAfter {
				break
			}
			b.append(fmt.Sprint("n", i))
		}
		w.within(30*time.Second, "replication", func() bool { return oneMesh(bs...) })

		b.stop()
		for range 20 {
			if a.sees(b) != Stopped || c.sees(b) != Stopped {
				t.Fatalf("it is %v and %v", a.sees(b), c.sees(b))
			}
			advance(time.Second)
		}

		c.mesh.mu.Lock()
		c.mesh.leaving = true
		c.mesh.mu.Unlock()
		if err := c.mesh.writer.openEpoch(); err != nil {
			t.Fatal(err)
		}
		c.mesh.mu.Lock()
		raw := c.mesh.writer.rawRecord
		c.mesh.mu.Unlock()
		if rec, err := ParseRecord(raw); err != nil || !rec.announcesStop() {
			t.Errorf("an epoch opened while leaving: %+v, %v", rec, err)
		}
	})
}

// written sends a host an entry that was signed elsewhere with the host's own identity.
func written(t *testing.T, m *Mesh, epoch, seq uint64, payload string) {
	t.Helper()
	e, err := oplog.SignEntry(m.opts.Identity, m.meshID, oplog.Entry{Epoch: epoch, Seq: seq, Kind: oplog.KindIPAM, Payload: []byte(payload)})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := m.logs.merge([]oplog.Entry{e}, inSyncWith(newIdentity(t).ID(), oplog.NewRequest(nil, nil))); err != nil {
		t.Fatal(err)
	}
}

// injectNextEntry sends a host the entry that follows the last one it has in its open epoch.
func injectNextEntry(t *testing.T, m *Mesh) {
	t.Helper()
	log := m.State().Logs[m.id]
	last := log[len(log)-1]
	written(t, m, last.Epoch, last.Seq+1, fmt.Sprint("twin ", last.Epoch))
}

// A host normally recovers its oplog once or twice in its lifetime. Repeated recoveries mean that a clone is
// running, so the host backs off and raises a notice.
func TestRepeatedRecoveryBacksOff(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		m := quietMesh(t, w.secret)
		tries := 0
		write := func() error {
			tries++
			_, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: fmt.Append(nil, tries)})
			return err
		}

		for i := range oplog.FreeRecoveries {
			injectNextEntry(t, m)
			if err := write(); err != nil {
				t.Fatalf("Append after %d recoveries: %v", i, err)
			}
		}

		for i := range 8 {
			injectNextEntry(t, m)
			before := m.logs.own.Epoch()
			advance(oplog.RecoveryPause<<min(i, 5) - time.Millisecond)
			if err := write(); !errors.Is(err, errSecondWriter) || m.logs.own.Epoch() != before {
				t.Fatalf("after %d more times it does not wait: %v", i, err)
			}
			advance(time.Millisecond)
			if err := write(); err != nil || m.logs.own.Epoch() == before {
				t.Fatalf("it waits longer: %v", err)
			}
		}
		if ns := noticeTexts(m.State()); !slices.ContainsFunc(ns, func(n string) bool { return strings.Contains(n, "reset --force") }) {
			t.Errorf("notices = %q, want one that suggests reset --force", ns)
		}

		if err := m.writer.openEpoch(); err != nil || write() != nil {
			t.Errorf("an epoch for another reason: %v", err)
		}
	})
}

// A disk that cannot store a new epoch is not mistaken for a clone of the machine.
func TestFullDiskIsNotMistakenForClone(t *testing.T) {
	m := quietMesh(t, secret.New())
	d := m.opts.Store.(*disk)
	injectNextEntry(t, m)

	full := errors.New("no space left")
	d.refuse(full)
	for range 2 * oplog.FreeRecoveries {
		if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("two")}); !errors.Is(err, full) {
			t.Fatalf("Append returned %v, want the disk's error", err)
		}
	}

	d.refuse(nil)
	if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("two")}); err != nil {
		t.Error(err)
	}
	for _, n := range noticeTexts(m.State()) {
		if strings.Contains(n, "copy") {
			t.Errorf("a full disk is reported as a clone: %q", n)
		}
	}
}

// A restored host reuses the sequence numbers of entries that it has lost. Its new epoch contains both the old and
// the new entries, in whatever order its peers send them.
func TestOverwrittenEntriesAreRecovered(t *testing.T) {
	for _, order := range [][]uint64{{1, 2}, {2, 1}} {
		m := quietMesh(t, secret.New())
		es, err := m.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("since")})
		if err != nil {
			t.Fatal(err)
		}

		for _, n := range order {
			written(t, m, es[0].Epoch, es[0].Seq-1+n, fmt.Sprint("before ", n))
		}
		if _, err := m.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("then")}); err != nil {
			t.Fatal(err)
		}
		var grants []string
		for _, e := range m.State().Logs[m.id] {
			if e.Kind == oplog.KindIPAM && e.Epoch > es[0].Epoch {
				grants = append(grants, string(e.Payload))
			}
		}
		slices.Sort(grants)
		if !slices.Equal(grants, []string{"before 1", "before 2", "since", "then"}) {
			t.Errorf("received in the order %v: %q", order, grants)
		}
	}
}

// Withdrawn names take no space in the next epoch, so names can be withdrawn even from a full oplog.
//
//weft:stage no-race
func TestWithdrawFromAFullLog(t *testing.T) {
	testenv.Slow(t)
	m := quietMesh(t, secret.New())
	m.opts.FullState = func() []oplog.Draft { return nil }
	var names, back []oplog.Draft
	for i := range maxLiveEntries - reserved {
		names = append(names, oplog.Draft{Kind: oplog.KindName, Payload: fmt.Appendf(nil, "+name%d", i)})
		back = append(back, oplog.Draft{Kind: oplog.KindName, Payload: fmt.Appendf(nil, "-name%d", i)})
	}
	if _, err := m.Append(names...); err != nil {
		t.Fatal(err)
	}

	if _, err := m.Append(back[:2]...); !errors.Is(err, oplog.ErrLogFull) {
		t.Fatalf("more than would fit into the next epoch: %v", err)
	}

	before := len(m.State().Logs[m.id])
	if _, err := m.Withdraw(back...); err != nil || len(m.State().Logs[m.id]) != before+len(back) {
		t.Fatalf("Withdraw returned %v, want every entry appended", err)
	}
	// Peers would not store that many entries.
	if _, err := m.Withdraw(names...); !errors.Is(err, oplog.ErrLogFull) {
		t.Errorf("more than an epoch holds: %v", err)
	}
	if _, err := m.Withdraw(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("grant")}); err == nil {
		t.Error("a grant is withdrawn")
	}

	select {
	case <-m.logs.epochRequests:
	default:
		t.Error("no new epoch is requested")
	}
	if err := m.writer.openEpoch(); err != nil || len(m.State().Logs[m.id]) != 2 {
		t.Errorf("the next epoch: %d entries, %v", len(m.State().Logs[m.id]), err)
	}
}

package mesh

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/dev/testenv"
	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// Entries that are appended while the full state is being computed are not lost, even if appending them opens an epoch.
// Entries that the full state no longer contains do not reappear.
func TestAppendWhileBaseIsComputed(t *testing.T) {
	// The open epoch has either fewer or more entries than the next one will have.
	for _, names := range []int{1, 40} {
		m := quietMesh(t, secret.New())
		for i := range names {
			if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: fmt.Append(nil, []string{"kept", "gone"}[i%2])}); err != nil {
				t.Fatal(err)
			}
		}
		m.opts.FullState = func() []oplog.Draft {
			for _, what := range []string{"in the open epoch", "in another"} {
				if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte(what)}, oplog.Draft{Kind: oplog.KindClaim, Payload: []byte(what)}); err != nil {
					t.Error(err)
				}
				// Peers have more of the open epoch, as if the machine was restored from a memory snapshot.
				injectNextEntry(t, m)
			}
			return []oplog.Draft{{Kind: oplog.KindName, Payload: []byte("kept")}}
		}

		if err := m.writer.openEpoch(); err != nil {
			t.Fatal(err)
		}
		var said []string
		for _, e := range m.State().Logs[m.id] {
			if e.Kind == oplog.KindName || e.Kind == oplog.KindClaim {
				said = append(said, string(e.Payload))
			}
		}
		if !slices.Equal(said, []string{"kept", "in the open epoch", "in the open epoch", "in another", "in another"}) {
			t.Errorf("after %d names, the oplog contains %q", names, said)
		}
		if m.writer.appendedSince != nil || m.writer.snapshotsInProgress != 0 {
			t.Error("appended entries are still being collected")
		}
	}
}

// A full oplog with obsolete entries is compacted on request, even if an Append fails in the meantime. Once
// nothing is obsolete, the request opens no epoch.
func TestFullLogIsCompacted(t *testing.T) {
	testenv.Slow(t)
	noRace(t)
	m := quietMesh(t, secret.New())
	m.opts.FullState = func() []oplog.Draft { return nil }
	m.opts.Obsolete = func() func([]byte) bool {
		return func(p []byte) bool { return strings.HasPrefix(string(p), "old") }
	}
	fill := func(what string) (err error) {
		var ds []oplog.Draft
		for i := range maxLiveEntries - 2 {
			ds = append(ds, oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "%s %d", what, i)})
		}
		_, err = m.Append(ds...)
		return err
	}
	votes := func(round int) (ds []oplog.Draft) {
		for i := range 3 {
			ds = append(ds,
				oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "vote %d of round %d", i, round)})
		}
		return ds
	}
	overflow := func(more []oplog.Draft) {
		t.Helper()
		m.writer.openedAt = time.Now().Add(-2 * fullPause)
		m.Compact()
		if _, err := m.Append(more...); !errors.Is(err, oplog.ErrLogFull) {
			t.Fatalf("in a full log: %v", err)
		}
		if err := m.writer.openEpoch(); err != nil {
			t.Fatal(err)
		}
	}

	if err := fill("old"); err != nil {
		t.Fatal(err)
	}
	overflow(votes(1))
	if n := len(m.State().Logs[m.id]); n > 10 {
		t.Errorf("a log of %d entries", n)
	}
	if _, err := m.Append(votes(1)...); err != nil {
		t.Error(err)
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	for i := 0; m.logs.own.HasRoom(votes(2)); i++ {
		if _, err := m.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "new %d", i)}); err != nil {
			t.Fatal(err)
		}
	}
	if !slices.ContainsFunc(m.logs.replica.Log(m.id), func(e oplog.Entry) bool {
		return e.Kind == oplog.KindCompacted
	}) {
		t.Fatal("the oplog lists no compacted epoch")
	}

	before := m.logs.own.Epoch()
	m.opts.OnChange = func() { t.Error("a change was reported, on which the caller would repeat the failed Append") }
	overflow(votes(2))
	if m.logs.own.Epoch() != before {
		t.Error("opened an epoch that frees no space")
	}
}

// If a new epoch cannot be written, its new endpoints are not published.
func TestFailedEpochPublishesNoEndpoints(t *testing.T) {
	m := quietMesh(t, secret.New())
	at := netip.MustParseAddrPort("192.0.2.1:6783")
	m.opts.Endpoints = func() []netip.AddrPort { return []netip.AddrPort{at} }
	d := m.opts.Store.(*disk)

	d.refuse(errors.New("no space left"))
	if err := m.writer.openEpoch(); err == nil {
		t.Fatal("an epoch was opened on a failing disk")
	}
	own := func() []netip.AddrPort { h, _ := m.State().Host(m.id); return h.Record.Endpoints }
	if slices.Contains(own(), at) {
		t.Error("the endpoints count as published")
	}

	d.refuse(nil)
	if err := m.writer.openEpoch(); err != nil || !slices.Contains(own(), at) {
		t.Errorf("after the disk has recovered: %v, %v", own(), err)
	}
}

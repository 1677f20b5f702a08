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

func TestAppendIsAtomicAndDurable(t *testing.T) {
	m := quietMesh(t, secret.New())
	store := m.opts.Store.(*disk)
	if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("one")}); err != nil {
		t.Fatal(err)
	}
	root := func() [32]byte { return m.logs.replica.Root() }
	before := root()

	store.fail = errors.New("no space left")
	if _, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("two")}); err == nil || !strings.Contains(err.Error(), "no space left") {
		t.Errorf("append to a full disk: %v", err)
	}
	if err := m.bootstrapper.setGenesis(Genesis{Creator: m.id, Nonce: 1}); err == nil || !m.State().Genesis.IsZero() {
		t.Errorf("bootstrap on a full disk: %v", err)
	}

	store.fail = nil
	for _, ds := range [][]oplog.Draft{
		{{Kind: oplog.KindHost, Payload: nil}}, {{Kind: oplog.KindEpochHeader, Payload: nil}},
		{{Kind: 0, Payload: nil}},
		{{Kind: oplog.KindName, Payload: []byte("fits")}, {Kind: oplog.KindName, Payload: make([]byte, maxPayload+1)}},
	} {
		if _, err := m.Append(ds...); err == nil {
			t.Errorf("Append accepted %v, want an error", ds)
		}
	}
	if root() != before {
		t.Error("a failed append has changed the log")
	}

	es, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("three")},
		oplog.Draft{Kind: oplog.KindName, Payload: []byte("four")})
	if err != nil || len(es) != 2 || es[0].Seq != 4 {
		t.Errorf("Append = %v, %v; want two entries from sequence number 4", es, err)
	}

	// After a restart on the same disk, all entries are present, in a higher epoch.
	o := m.opts
	again, err := New(o)
	if err != nil {
		t.Fatal(err)
	}
	if got := len(again.State().Logs[m.id]); got != 5 {
		t.Errorf("%d entries are remembered", got)
	}

	if err := again.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	log := again.State().Logs[m.id]
	held := 0
	for _, e := range log {
		held += len(e.Raw())
	}
	if s := again.Stats(); s.LogBytes != held || s.Entries != 5 || s.Authors != 1 {
		t.Errorf("holds %+v, want %d bytes", s, held)
	}
	if len(log) != 5 || log[0].Epoch>>32 != es[0].Epoch>>32+1 {
		t.Errorf("%d entries of epoch %x, before %x", len(log), log[0].Epoch, es[0].Epoch)
	}
	if n := len(store.buckets[bucketLog]); n != 5 {
		t.Errorf("%d entries on disk", n)
	}
}

func TestLogIsBounded(t *testing.T) {
	m := quietMesh(t, secret.New())
	repeat := oplog.Draft{Kind: oplog.KindName, Payload: []byte("again and again")}
	if _, err := m.Append(slices.Repeat([]oplog.Draft{repeat}, 100)...); err != nil {
		t.Fatal(err)
	}
	long := oplog.Draft{Kind: oplog.KindName, Payload: make([]byte, maxPayload)}
	if _, err := m.Append(slices.Repeat([]oplog.Draft{long}, maxLogBytes/oplog.MaxEntry-20)...); err != nil {
		t.Fatal(err)
	}

	for _, n := range []int{20, maxLogEntries} {
		if _, err := m.Append(slices.Repeat([]oplog.Draft{long}, n)...); !errors.Is(err, oplog.ErrLogFull) {
			t.Fatalf("append of %d to a full log: %v", n, err)
		}
	}
	select {
	case <-m.logs.epochRequests:
	default:
		t.Fatal("no new epoch is requested")
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	if n := len(m.State().Logs[m.id]); n != 4 {
		t.Errorf("the snapshot has %d entries", n)
	}
	if _, err := m.Append(repeat); err != nil {
		t.Error(err)
	}

	m.opts.FullState = func() []oplog.Draft {
		var ds []oplog.Draft
		for i := range oplog.MaxSnapshot {
			ds = append(ds, oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "grant %d", i)})
		}
		return ds
	}
	if err := m.writer.openEpoch(); !errors.Is(err, oplog.ErrLogFull) || len(m.State().Logs[m.id]) != 5 {
		t.Errorf("a snapshot that others would refuse: %v", err)
	}
}

// If Append accepts entries, the next start can open an epoch with them. Entries of the full state that exceed the
// limit are omitted, and a notice reports that.
//
//weft:stage long-simulations
func TestRestartWithFullLog(t *testing.T) {
	testenv.Slow(t)
	noRace(t)
	for _, kind := range []oplog.Kind{oplog.KindName, oplog.KindIPAM} {
		m := quietMesh(t, secret.New())
		var ds []oplog.Draft
		m.opts.FullState = func() []oplog.Draft { return ds }
		if err := m.writer.openEpoch(); err != nil {
			t.Fatal(err)
		}

		for len(ds) <= oplog.MaxSnapshot {
			d := oplog.Draft{Kind: kind, Payload: fmt.Appendf(nil, "%d", len(ds))}
			if _, err := m.Append(d); errors.Is(err, oplog.ErrLogFull) {
				break
			} else if err != nil {
				t.Fatal(err)
			}
			ds = append(ds, d)
		}
		if (kind == oplog.KindName && len(ds) != maxLiveEntries-reserved) ||
			(kind == oplog.KindIPAM && len(ds) != maxLiveEntries) {
			t.Errorf("%d entries of kind %d were accepted", len(ds), kind)
		}

		if kind == oplog.KindName {
			if _, err := m.Append(oplog.Draft{Kind: oplog.KindIPAM,
				Payload: []byte("a grant still fits")}); err != nil {
				t.Error(err)
			}
			// The router learns of more containers in the meantime.
			for range 10 {
				ds = append(ds, oplog.Draft{Kind: kind, Payload: fmt.Appendf(nil, "%d", len(ds))})
			}
		}
		if err := m.writer.changeRecord(func(*Record) {}); err != nil {
			t.Errorf("the host record does not fit: %v", err)
		}

		again, err := New(m.opts)
		if err != nil {
			t.Fatal(err)
		}
		if err := again.writer.openEpoch(); err != nil {
			t.Fatalf("full of kind %d: %v", kind, err)
		}
		log, ns := again.State().Logs[m.id], noticeTexts(again.State())
		switch {
		case kind == oplog.KindName && (len(log) != 2+maxLiveEntries-reserved || log[2].Kind != oplog.KindIPAM):
			t.Errorf("opens with %d entries, the first of kind %d", len(log), log[2].Kind)
		case kind == oplog.KindName && (len(ns) != 1 || !strings.Contains(ns[0], "11 names")):
			t.Errorf("notices = %q, want one about 11 names", ns)
		case kind == oplog.KindIPAM && (len(log) != 2+maxLiveEntries || len(ns) != 0):
			t.Errorf("opens with %d entries, notices %q", len(log), ns)
		}

		// The names are gone, but grants persist.
		ds = ds[:10]
		again.mu.Lock()
		again.writer.openedAt = time.Now().Add(-fullPause)
		again.mu.Unlock()
		_, err = again.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("more")})
		if !errors.Is(err, oplog.ErrLogFull) {
			t.Fatalf("a name over the limit: %v", err)
		}
		select {
		case <-again.logs.epochRequests:
		default:
			t.Fatal("no new epoch is requested")
		}

		if err := again.writer.openEpoch(); err != nil {
			t.Fatal(err)
		}
		// No epoch is opened unless that frees space.
		if kind == oplog.KindIPAM {
			if now := again.State().Logs[m.id]; now[0].Epoch != log[0].Epoch {
				t.Error("opened an epoch that frees no space")
			}
			continue
		}
		if _, err := again.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("more")}); err != nil || len(again.State().Notices) != 0 {
			t.Errorf("a name when there is room: %v, notices %q", err, noticeTexts(again.State()))
		}
	}
}

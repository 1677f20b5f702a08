package mesh

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/mesh/oplog"
)

// The writer publishes each change of the endpoints or the device once. It keeps the last endpoints while there are
// none, and logs what it cannot write.
func TestWriterKeepsTheRecordCurrent(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		endpoints, device := []netip.AddrPort{publicAddr}, uint64(1)
		m := newIdleMesh(t, func(o *Options) {
			o.Endpoints = func() []netip.AddrPort { return endpoints }
			o.DeviceGeneration = func() uint64 { return device }
		})
		var calls []string
		go m.writer.run(t.Context(),
			func(before, now []netip.AddrPort) { calls = append(calls, fmt.Sprint(before, now)) },
			func() { calls = append(calls, "advertise") })
		synctest.Wait()

		const same, moved = "[192.0.2.2:6783] [192.0.2.2:6783]", "[192.0.2.1:6783] [192.0.2.2:6783]"
		mapped, loopback := netip.MustParseAddrPort("[::ffff:192.0.2.2]:6783"), netip.MustParseAddrPort("127.0.0.1:1")
		for _, step := range []struct {
			about   string
			change  func()
			written bool
			calls   []string
		}{
			{"a move", func() { endpoints = []netip.AddrPort{loopback, mapped, otherAddr} }, true, []string{moved, "advertise"}},
			{"no change", func() {}, false, []string{same, "advertise"}},
			{"no network", func() { endpoints = nil }, false, []string{"advertise"}},
			{"a new device", func() { device++ }, true, []string{"advertise"}},
			{"a failing disk", func() { device++; m.store.refuse(errDisk) }, false, nil},
			{"no new epoch", m.Compact, false, nil},
			{"a stop", func() { m.store.refuse(nil); m.leaving = true }, false, nil},
		} {
			calls = nil
			step.change()
			synctest.Wait()
			written := m.announces(func() { m.Refresh(); synctest.Wait() })
			if written != step.written || !slices.Equal(calls, step.calls) || !slices.Equal(m.writer.rec.Endpoints, []netip.AddrPort{otherAddr}) {
				t.Errorf("%s: written %t, calls %q, endpoints %v", step.about, written, calls, m.writer.rec.Endpoints)
			}
		}

		for line, want := range map[string]int{"this host advertises new underlay addresses": 1, "cannot open a new oplog epoch": 1, "cannot write the host record": 3} {
			if m.output.count(line) != want {
				t.Errorf("want %q %d times:\n%s", line, want, &m.output)
			}
		}
		if !signalled(m.dialler.wake) {
			t.Error("Refresh has not woken the dialler")
		}
	})
}

// A write that is refused or fails returns its error, and changes nothing.
func TestFailedWritesChangeNothing(t *testing.T) {
	appending := func(kind oplog.Kind, size int) func(*idleMesh) error {
		return func(m *idleMesh) error {
			return failureOf(m.Append(oplog.Draft{Kind: kind, Payload: make([]byte, size)}))
		}
	}
	for _, c := range []struct {
		write   func(*idleMesh) error
		diskErr error
		want    string
	}{
		{appending(oplog.KindEpochHeader, 1), nil, "reserved for the mesh"},
		{appending(oplog.KindHost, 1), nil, "reserved for the mesh"},
		{appending(oplog.KindCompacted, 1), nil, "reserved for the mesh"},
		{appending(oplog.KindName, maxPayload+1), nil, "append to log: sign entry"},
		{appending(oplog.KindName, 1), errDisk, "append to log: input/output error"},
		{func(m *idleMesh) error { return failureOf(m.Withdraw(oplog.Draft{Kind: oplog.KindIPAM})) }, nil, "cannot be withdrawn"},
		{func(m *idleMesh) error { return m.writer.changeRecord(func(r *Record) { r.ProtoMin = 0 }) }, nil, "invalid protocol range"},
		{func(m *idleMesh) error { return m.AnnounceStop(m.t.Context()) }, errDisk, "announce shutdown"},
		{func(m *idleMesh) error { return m.writer.openEpoch() }, errDisk, "open epoch: input/output error"},
		{func(m *idleMesh) error { m.opts.Nickname = "a b"; return m.writer.openEpoch() }, nil, "open epoch: sign host record"},
		{func(m *idleMesh) error {
			m.opts.FullState = func() []oplog.Draft { return []oplog.Draft{{}} }
			return m.writer.openEpoch()
		}, nil, "open epoch: sign entry"},
		{func(m *idleMesh) error { return m.RequireCheckpoints() }, nil, "has not joined a mesh"},
	} {
		m := newIdleMesh(t)
		m.store.refuse(c.diskErr)
		before, changes := m.Stats(), m.changes.Load()
		if err := c.write(m); !errorHas(err, c.want) || m.Stats() != before || m.changes.Load() != changes {
			t.Errorf("got %v, want %q; stats %+v, before %+v", err, c.want, m.Stats(), before)
		}
	}
}

// A new epoch is sent to the peers and advertised. One that was requested only for room is skipped if it frees none.
func TestEpochThatFreesNoRoomIsSkipped(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t, func(o *Options) { o.FullState = func() []oplog.Draft { return nil } })
		opens := func() bool { return m.announces(func() { _ = m.writer.openEpoch() }) }
		if !m.renews(m.writer.reportFull) || signalled(m.logs.epochRequests) || !slices.Equal(m.noticeCodes(), []NoticeCode{NoticeOplogFull}) {
			t.Errorf("a young epoch is full: notices %v, or another one was requested", m.noticeCodes())
		}

		time.Sleep(fullPause)
		m.writer.reportFull()
		if !signalled(m.logs.epochRequests) || opens() {
			t.Error("an old epoch is full: no new one was requested, or it was not skipped")
		}
		if !opens() || m.Stats().Outbox != 4 || !signalled(m.writer.recordRequests) || len(m.noticeCodes()) > 0 {
			t.Errorf("the next epoch: %+v, notices %v", m.Stats(), m.noticeCodes())
		}

		time.Sleep(fullPause)
		m.writer.reportFull()
		m.Compact()
		if !opens() {
			t.Error("a compaction was skipped")
		}
		m.writer.reportFull()
		if _, err := m.Append(oplog.Draft{Kind: oplog.KindName}); err != nil || len(m.noticeCodes()) > 0 {
			t.Errorf("after finding room: %v, notices %v", err, m.noticeCodes())
		}
	})
}

// Queued writes are collected for a moment, retried after a failure, and flushed at the end.
func TestDiskQueueWritesInTheBackground(t *testing.T) {
	inVirtualTime(t, func(t *testing.T) {
		m := newIdleMesh(t)
		ctx, cancel := context.WithCancel(t.Context())
		go m.disk.run(ctx)
		expect := func(after time.Duration, queued int, failures uint64) {
			t.Helper()
			advance(after)
			if m.disk.queueLen() != queued || m.Counters()["store_failed"] != failures {
				t.Errorf("%d queued, counters %v; want %d and %d failures", m.disk.queueLen(), m.Counters(), queued, failures)
			}
		}

		m.store.refuse(errDisk)
		m.disk.put(bucketMesh, "a", []byte{1}, notOnDisk)
		expect(flushDelay-1, 1, 0)
		expect(1, 1, 1)
		m.store.refuse(nil)
		expect(diskPause-1, 1, 1)
		expect(1, 0, 1)

		m.disk.put(bucketMesh, "b", []byte{1}, notOnDisk)
		cancel()
		expect(0, 0, 1)

		for i := range dirtyMax {
			m.disk.put(bucketLog, fmt.Sprint(i), []byte{1}, notOnDisk)
		}
		m.disk.flushIfLong()
		expect(0, dirtyMax, 1)
		m.disk.put(bucketLog, "more", []byte{1}, notOnDisk)
		m.disk.flushIfLong()
		expect(0, 0, 1)
	})
}

// A start does not write again what it has just read, and fails without its keyring.
func TestStartOnlyReads(t *testing.T) {
	m := newIdleMesh(t, inMesh)
	x := m.meet("x")
	_, _ = m.logs.merge(logAuthor{x.identity, idleSecret}.epoch(t, 1, 1, 1), gossipFrom(x.id))
	m.members.setKeyringLocked(m.Keyring().Replace(nil, nil).With(m.id, x.id))
	if again := m.restarted(); again.disk.queueLen() != 0 || len(again.State().Logs[x.id]) != 2 || again.members.restoring {
		t.Errorf("queued %v, oplogs %v", again.disk.dirty, again.State().Logs)
	}

	opts := m.opts
	opts.KeyringStore = unreadable{m.store, bucketKeyring}
	if _, err := New(opts); !errors.Is(err, errDisk) {
		t.Errorf("without the keyring: %v", err)
	}
}

// A mesh that this host learns of while it writes its own prevails, also on disk.
func TestLearnedGenesisPrevails(t *testing.T) {
	m := newIdleMesh(t)
	m.opts.Store = afterWrite{m.store, func() { m.members.genesis = idleGenesis }}
	err := m.bootstrapper.setGenesis(Genesis{Creator: m.id})
	if got := m.restarted().State().Genesis; !errorHas(err, "already belongs to") || got != idleGenesis {
		t.Errorf("%v, and the disk has %v", err, got)
	}
}

// afterWrite is a Store that calls a function after each write.
type afterWrite struct {
	Store
	then func()
}

func (s afterWrite) Apply(bucket string, put map[string][]byte, del []string) error {
	defer s.then()
	return s.Store.Apply(bucket, put, del)
}

package mesh

import (
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// grantsIn returns the grants in the host's own oplog.
func grantsIn(m *Mesh) (out []string) {
	for _, e := range m.State().Logs[m.id] {
		if e.Kind == oplog.KindIPAM {
			out = append(out, string(e.Payload))
		}
	}
	return out
}

// told sends a host entries, in a sync that is then interrupted.
func told(t *testing.T, m *Mesh, from peer.ID, es []oplog.Entry) {
	t.Helper()
	in := oplog.NewRequest(nil, nil)
	if _, err := m.logs.merge(es, inSyncWith(from, in)); err != nil {
		t.Fatal(err)
	}
	m.logs.finishRequest(in)
}

// markOf returns the digest of a peer that holds these entries of the host's oplog.
func markOf(t *testing.T, m *Mesh, es []oplog.Entry) []oplog.Head {
	t.Helper()
	return replicaOf(t, m.opts.Secret, es...).Digest()
}

// A host receives its own oplog in several messages. If it opens an epoch after the first message, its oplog is
// not yet confirmed.
func TestOwnLogConfirmedOnlyWhenComplete(t *testing.T) {
	for _, when := range []string{"between two messages", "while it is written"} {
		t.Run(when, func(t *testing.T) {
			s := secret.New()
			m := quietMesh(t, s)
			var grants []oplog.Draft
			for i := range 400 {
				grants = append(grants, oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "grant %d", i)})
			}
			old := logAuthor{m.opts.Identity, s}.write(t, 5, 2, grants...)
			from := newIdentity(t).ID()

			told(t, m, from, old[:100])
			if !m.logs.own.NeedsMerge() {
				t.Fatal("no new epoch is requested")
			}

			if when == "while it is written" {
				m.opts.Store = hooked{m.opts.Store, func() { told(t, m, from, old[100:]) }}
			}
			if err := m.writer.openEpoch(); err != nil {
				t.Fatal(err)
			}
			m.logs.confirmOwnLog(from, oplog.Holdings{Digest: markOf(t, m, old)})
			if m.State().OwnLogConfirmed {
				t.Error("confirmed by a peer that has sent only part of the oplog")
			}

			if when == "between two messages" {
				told(t, m, from, old[100:])
			}
			// The sync has finished.
			m.logs.confirmOwnLog(from, oplog.Holdings{Digest: markOf(t, m, old)})
			if m.State().OwnLogConfirmed {
				t.Error("confirmed before the recovered entries are in the oplog")
			}

			if err := m.writer.openEpoch(); err != nil {
				t.Fatal(err)
			}
			if n := len(grantsIn(m)); n != len(grants) || !m.State().OwnLogConfirmed {
				t.Errorf("%d of %d grants, confirmed = %v", n, len(grants), m.State().OwnLogConfirmed)
			}

			// A peer that does not know the new epoch sends the old one, and is interrupted.
			told(t, m, from, old[:50])
			if !m.State().OwnLogConfirmed {
				t.Error("receiving known entries again revokes the confirmation")
			}
		})
	}
}

// hooked is a Store that calls f when the oplog is written.
type hooked struct {
	Store
	f func()
}

func (h hooked) Apply(b string, put map[string][]byte, del []string) error {
	if b == bucketLog {
		h.f()
	}
	return h.Store.Apply(b, put, del)
}

// A host that has lost its disk recovers its oplog over a slow link, and waits for all of it.
func TestOwnLogConfirmedOverASlowLink(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.log = slog.New(slog.DiscardHandler)
		bs := w.meet(2)
		a, b := bs[0], bs[1]
		w.within(10*time.Second, "two hosts", func() bool { return oneMesh(bs...) })
		const n = 400
		for i := range n {
			if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "%d %0300d", i, i)}); err != nil {
				t.Fatal(err)
			}
		}
		w.within(30*time.Second, "replication", func() bool { return oneMesh(bs...) })

		a.host.SetUplink(64 << 10)
		b.crash()
		advance(time.Minute)
		b.host.Up()
		b.disk = newDisk()
		b.join(a)
		w.within(time.Minute, "recovery", func() bool {
			st := b.mesh.State()
			have := len(grantsIn(b.mesh))
			if st.OwnLogConfirmed && have < n {
				t.Fatalf("confirmed with only %d of %d grants", have, n)
			}
			if slices.ContainsFunc(noticeTexts(st), func(s string) bool { return strings.HasPrefix(s, "another host keeps writing") }) {
				t.Fatal("a notice reports a second writer")
			}
			return st.OwnLogConfirmed && have == n && oneMesh(bs...)
		})
	})
}

// The author merges all earlier epochs that it receives.
func TestAllFormerEpochsRecovered(t *testing.T) {
	m := quietMesh(t, secret.New())
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	from := newIdentity(t).ID()
	one, two := s.past(t, 10, []string{"a"}, nil), s.past(t, 20, []string{"b"}, nil)

	told(t, m, from, slices.Concat(one, two))
	m.logs.confirmOwnLog(from, oplog.Holdings{Digest: markOf(t, m, slices.Concat(one, two))})
	if m.State().OwnLogConfirmed {
		t.Error("confirmed before the recovered entries are in the oplog")
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	if gs := grantsIn(m); !slices.Equal(gs, []string{"a", "b"}) || !m.State().OwnLogConfirmed {
		t.Errorf("the oplog has the grants %q, confirmed = %v", gs, m.State().OwnLogConfirmed)
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.logs.own.NeedsMerge() {
		t.Error("the host still lacks recovered entries")
	}
}

// A peer that has only part of an epoch cannot confirm this host's oplog, even if both have the same root hash.
func TestNotConfirmedByPartOfASnapshot(t *testing.T) {
	m := quietMesh(t, secret.New())
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	old := s.past(t, 5<<32, []string{"a", "b", "c"}, nil)
	from := newIdentity(t).ID()

	m.logs.confirmOwnLog(from, oplog.Holdings{Digest: markOf(t, m, old[:2])})
	if m.State().OwnLogConfirmed {
		t.Error("confirmed by a peer with a partial epoch")
	}
	m.logs.confirmOwnLog(from, oplog.Holdings{SameRoot: true})
	if m.State().OwnLogConfirmed {
		t.Error("confirmed by that peer because the root hashes match")
	}

	told(t, m, newIdentity(t).ID(), old)
	m.logs.confirmOwnLog(from, oplog.Holdings{Digest: markOf(t, m, old[:2])})
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	if !m.State().OwnLogConfirmed {
		t.Error("not confirmed after another peer has sent the whole epoch")
	}
}

// After part of an epoch has arrived, the oplog is unconfirmed until the rest arrives or the sender has replaced
// that epoch with a later one.
func TestPartialEpochRecovered(t *testing.T) {
	m := quietMesh(t, secret.New())
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	from, other := newIdentity(t).ID(), newIdentity(t).ID()
	heard := func(want bool, when string) {
		t.Helper()
		if got := m.State().OwnLogConfirmed; got != want {
			t.Errorf("%s: OwnLogConfirmed = %v, want %v", when, got, want)
		}
	}

	m.logs.confirmOwnLog(other, oplog.Holdings{SameRoot: true})
	heard(true, "after a peer's sync")

	old := s.past(t, 5, []string{"a", "b", "c"}, nil)
	told(t, m, from, old[:2])
	heard(false, "after a partial epoch")
	m.logs.confirmOwnLog(other, oplog.Holdings{SameRoot: true})
	heard(false, "after a sync by a peer without that epoch")

	m.logs.confirmOwnLog(from, oplog.Holdings{SameRoot: true})
	select {
	case <-m.logs.epochRequests:
	default:
		t.Error("the received entries are not recovered")
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	heard(false, "the part is in the log")
	m.logs.confirmOwnLog(from, oplog.Holdings{SameRoot: true})
	heard(true, "once the sender has the same oplog")
	if gs := grantsIn(m); !slices.Equal(gs, []string{"a"}) {
		t.Errorf("the log has the grants %q", gs)
	}
}

// While a sync is delivering old entries, the host opens no epoch for a subset of them. It opens one for all of
// them when the sync finishes.
func TestNoNewEpochDuringSync(t *testing.T) {
	m := quietMesh(t, secret.New())
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	from := newIdentity(t).ID()
	asksFor := func() bool {
		select {
		case <-m.logs.epochRequests:
			return true
		default:
			return false
		}
	}

	m.logs.confirmOwnLog(from, oplog.Holdings{SameRoot: true})
	syncReq := oplog.NewRequest(nil, nil)
	for _, p := range s.past(t, 5, nil, []string{"a", "b"}) {
		if _, err := m.logs.merge([]oplog.Entry{p}, inSyncWith(from, syncReq)); err != nil {
			t.Fatal(err)
		}
		if asksFor() || m.State().OwnLogConfirmed {
			t.Errorf("after entry %d, a new epoch is requested or the oplog is confirmed", p.Seq)
		}
	}

	m.logs.finishRequest(syncReq)
	if !asksFor() {
		t.Error("no new epoch is requested")
	}
	if err := m.writer.openEpoch(); err != nil || !m.State().OwnLogConfirmed || asksFor() {
		t.Errorf("after opening the epoch: %v, confirmed = %v", err, m.State().OwnLogConfirmed)
	}
}

// If two entries have the same sequence number, both are recovered, because this host signed both.
func TestConflictingOwnEntriesAreAllRecovered(t *testing.T) {
	m := quietMesh(t, secret.New())
	es, err := m.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("x")}, oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("y")}, oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("z")})
	if err != nil {
		t.Fatal(err)
	}
	for i, g := range []string{"u", "v", "w"} {
		written(t, m, es[0].Epoch, es[0].Seq+uint64(2-i), g)
	}

	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	if gs := slices.Sorted(slices.Values(grantsIn(m))); !slices.Equal(gs, []string{"u", "v", "w", "x", "y", "z"}) {
		t.Errorf("the log has the grants %q", gs)
	}
}

// Recovered entries count in Stats as long as they are kept.
func TestRecoveryIsCounted(t *testing.T) {
	m := quietMesh(t, secret.New())
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	if n := m.Stats().PastBytes; n != 0 {
		t.Errorf("%d bytes before any recovery", n)
	}

	one, other := s.past(t, 5, []string{"a", "b"}, nil), s.past(t, 5, []string{"c"}, []string{"d", "e"})
	// The entries arrive in order, twice with one sequence number, and after a gap.
	ps := []oplog.Entry{one[0], one[1], other[1], other[3]}
	want := 0
	for _, p := range ps {
		want += len(p.Raw())
	}
	told(t, m, peer.ID{1}, append(ps, ps...))
	if n := m.Stats().PastBytes; n != want {
		t.Errorf("%d bytes, want %d", n, want)
	}
}

// For a while, peers may still hold the epoch before the current one. They can confirm the oplog anyway.
func TestConfirmedByPeerWithPreviousEpoch(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.mu.Lock()
	before := slices.DeleteFunc(m.logs.replica.Digest(), func(k oplog.Head) bool { return k.Author != m.id })
	m.mu.Unlock()
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}

	other := slices.Clone(before)
	other[0].Sum[0]++
	m.logs.confirmOwnLog(peer.ID{1}, oplog.Holdings{Digest: other})
	if m.State().OwnLogConfirmed {
		t.Error("confirmed by a peer with different entries at the same sequence numbers")
	}

	m.logs.confirmOwnLog(peer.ID{1}, oplog.Holdings{Digest: before})
	if !m.State().OwnLogConfirmed {
		t.Error("not confirmed by a peer that has no further entries")
	}
}

// Recovered entries are merged only once, so names that were withdrawn since then do not reappear.
func TestRecoveredEntriesAreMergedOnce(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.opts.FullState = func() []oplog.Draft { return nil }
	s := logAuthor{m.opts.Identity, m.opts.Secret}
	told(t, m, peer.ID{1}, s.write(t, 5, 2, oplog.Draft{Kind: oplog.KindName, Payload: []byte("a name")}, oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("a grant")}))
	if err := m.writer.openEpoch(); err != nil {
		t.Fatal(err)
	}

	injectNextEntry(t, m)
	// This opens an epoch without the full state.
	if _, err := m.Append(oplog.Draft{Kind: oplog.KindClaim, Payload: []byte("a claim")}); err != nil {
		t.Fatal(err)
	}
	for _, e := range m.State().Logs[m.id] {
		if e.Kind == oplog.KindName {
			t.Errorf("the withdrawn name %q is back in the oplog", e.Payload)
		}
	}
}

package mesh

import (
	"testing"

	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// An older epoch arrives in parts, with the missing grants at the end. Other syncs that finish or are interrupted
// in the meantime do not discard it.
func TestPartialOlderEpochSurvivesOtherSyncs(t *testing.T) {
	m := quietMesh(t, secret.New())
	author, other := newLogAuthor(t, m.opts.Secret), newLogAuthor(t, m.opts.Secret)
	older := author.past(t, 10, []string{"a"}, []string{"b"})
	tell := func(ps []oplog.Entry) {
		t.Helper()
		for _, p := range ps {
			if _, err := m.logs.merge([]oplog.Entry{p}, inSyncWith(newIdentity(t).ID(), oplog.NewRequest(nil, nil))); err != nil {
				t.Fatal(err)
			}
		}
	}

	tell(author.past(t, 20, []string{"a"}, nil))
	tell(older[:2])
	beside := oplog.NewRequest(nil, nil)
	for _, p := range other.past(t, 10, nil, nil) {
		tell([]oplog.Entry{p})
		_ = beside.Receive([]oplog.Entry{p})
	}
	m.logs.settleSync(beside, nil)
	tell(older[2:])
	if es := m.State().Logs[author.id.ID()]; len(es) != 3 || es[0].Epoch != 10 {
		t.Errorf("the effective oplog has %d entries of epoch %d", len(es), es[0].Epoch)
	}

	tell(author.past(t, 30, []string{"a", "b"}, nil))
	tell(older)
	held := m.Stats().LogBytes
	itself := oplog.NewRequest(nil, nil)
	for _, p := range older {
		_ = itself.Receive([]oplog.Entry{p})
	}
	m.logs.settleSync(itself, nil)
	if now := m.Stats().LogBytes; now >= held {
		t.Error("an older epoch that adds nothing is kept")
	}
}

// An older epoch that takes effect again is written to disk again.
func TestOlderEpochIsStored(t *testing.T) {
	m := quietMesh(t, secret.New())
	author := newLogAuthor(t, m.opts.Secret)
	for _, ps := range [][]oplog.Entry{author.past(t, 20, []string{"a"}, nil), author.past(t, 10, []string{"a"}, []string{"b"})} {
		var es []oplog.Entry
		es = append(es, ps...)
		if _, err := m.logs.merge(es, inSyncWith(author.id.ID(), oplog.NewRequest(nil, nil))); err != nil {
			t.Fatal(err)
		}
		m.disk.flush()
	}

	again, err := New(m.opts)
	if err != nil {
		t.Fatal(err)
	}
	if es := again.State().Logs[author.id.ID()]; len(es) != 3 || es[0].Epoch != 10 {
		t.Errorf("entries after a restart = %v, want three of epoch 10", es)
	}
}

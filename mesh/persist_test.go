package mesh

import (
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"weft/mesh/session"
	"weft/peer"
)

var errDisk = errors.New("input/output error")

// unreadable is a Store that cannot load one bucket.
type unreadable struct {
	Store
	bucket string
}

func (u unreadable) Load(bucket string) (map[string][]byte, error) {
	if bucket == u.bucket {
		return nil, errDisk
	}
	return u.Store.Load(bucket)
}

// foundedOptions returns the options of a host that has created a mesh and written its first epoch.
func foundedOptions(t *testing.T) Options {
	t.Helper()
	opts := idleOptions(t)
	opts.Genesis = Genesis{Creator: opts.Identity.ID(), Nonce: 7, Range: pfx("10.32.0.0/12"), Subnet: pfx("10.32.0.0/12")}
	if err := mustNew(t, opts).writer.openEpoch(); err != nil {
		t.Fatal(err)
	}
	return opts
}

func mustNew(t *testing.T, opts Options) *Mesh {
	t.Helper()
	m, err := New(opts)
	if err != nil {
		t.Fatal(err)
	}
	return m
}

func storeValue(t *testing.T, s Store, bucket, key, value string) {
	t.Helper()
	if err := s.Apply(bucket, map[string][]byte{key: []byte(value)}, nil); err != nil {
		t.Fatal(err)
	}
}

// A host that started without its mesh, its oplog or its keyring would act as a new one, or admit evicted hosts.
func TestStartNeedsItsState(t *testing.T) {
	for name, spoil := range map[string]func(*Options){
		"unreadable mesh":  func(o *Options) { o.Store = unreadable{o.Store, bucketMesh} },
		"unreadable oplog": func(o *Options) { o.Store = unreadable{o.Store, bucketLog} },
		"corrupt genesis":  func(o *Options) { storeValue(t, o.Store, bucketMesh, keyGenesis, "x") },
		"corrupt keyring":  func(o *Options) { storeValue(t, o.Store, bucketMesh, keyKeyring, "x") },
		"another mesh":     func(o *Options) { o.Genesis.Nonce++ },
		"malformed target": func(o *Options) { o.Targets = []string{"host:port"} },
	} {
		opts := foundedOptions(t)
		spoil(&opts)
		if _, err := New(opts); err == nil {
			t.Errorf("%s: the mesh starts", name)
		}
	}
}

func TestStartSkipsWhatPeersCanReplace(t *testing.T) {
	opts := foundedOptions(t)
	storeValue(t, opts.Store, bucketLog, "x", "x")
	storeValue(t, opts.Store, bucketMesh, recordKey(peer.ID{1}), "x")
	storeValue(t, opts.Store, bucketMesh, keyInvitation+"00", "x")
	var log strings.Builder
	opts.Log = slog.New(slog.NewTextHandler(&log, nil))

	m := mustNew(t, opts)
	for _, what := range []string{"oplog entry", "host record", "invitation"} {
		if !strings.Contains(log.String(), "corrupt "+what) {
			t.Errorf("no warning about the %s in:\n%s", what, &log)
		}
	}
	if _, known := m.State().Host(peer.ID{1}); known || len(m.invitations.byID) > 0 {
		t.Error("a corrupt value was loaded")
	}
}

func TestOnlyASoloMeshIsAbandoned(t *testing.T) {
	opts := foundedOptions(t)
	store := opts.Store.(*disk)
	withPeer := store.copy()
	storeValue(t, withPeer, bucketMesh, recordKey(peer.ID{1}), "x")
	for s, want := range map[*disk]bool{store: true, withPeer: false, newDisk(): false} {
		if alone, err := Alone(s.Load); alone != want || err != nil {
			t.Errorf("alone = %t, %v; want %t", alone, err, want)
		}
	}
	if alone, err := Alone(unreadable{store, bucketMesh}.Load); alone || !errors.Is(err, errDisk) {
		t.Errorf("on an unreadable disk, alone = %t, %v", alone, err)
	}

	store.refuse(errDisk)
	for _, err := range []error{ClearSoloMesh(store), ClearMembership(store), ClearSoloMesh(unreadable{withPeer, bucketLog})} {
		if !errors.Is(err, errDisk) {
			t.Errorf("clearing a failing disk: %v", err)
		}
	}

	store.refuse(nil)
	if err := ClearSoloMesh(store); err != nil {
		t.Fatal(err)
	}
	opts.Genesis = Genesis{}
	if st := mustNew(t, opts).State(); !st.Genesis.IsZero() || len(st.Logs[st.Self]) > 0 {
		t.Errorf("the host is still in the mesh %v, with %d entries", st.Genesis, len(st.Logs[st.Self]))
	}
}

func TestOnlyANewEpochIsReportedAsAChange(t *testing.T) {
	opts, changes := foundedOptions(t), 0
	opts.OnChange = func() { changes++ }
	m := mustNew(t, opts)
	if changes = 0; m.writer.openEpoch() != nil || changes == 0 {
		t.Error("a new epoch was not reported")
	}

	opts.Store.(*disk).refuse(errDisk)
	changes = 0
	if err := m.writer.openEpoch(); !errors.Is(err, errDisk) || changes > 0 {
		t.Errorf("on a failing disk: %v, and %d changes; want the error and none", err, changes)
	}
	if err := m.AnnounceStop(t.Context()); !errors.Is(err, errDisk) {
		t.Errorf("a stop that cannot be written: %v", err)
	}
}

// An invitation's uses outlast a restart, and one that could not be stored admits nobody.
func TestInvitationsAreDurable(t *testing.T) {
	opts := foundedOptions(t)
	store, m, now := opts.Store.(*disk), mustNew(t, opts), time.Now()
	token, err := m.Invite(time.Hour, 1)
	if err != nil {
		t.Fatal(err)
	}
	id, first, second := session.InvitationOf(token.Invitation), peer.Key{1}, peer.Key{2}

	store.refuse(errDisk)
	_, createErr := m.Invite(time.Hour, 1)
	_, pruneErr := m.invitations.create(now.Add(2*time.Hour), time.Hour, 1)
	for _, err := range []error{createErr, pruneErr, m.invitations.recordUse(id, second, now)} {
		if !errors.Is(err, errDisk) {
			t.Errorf("on a failing disk: %v", err)
		}
	}
	store.refuse(nil)
	if err := m.invitations.recordUse(id, first, now); err != nil {
		t.Fatalf("a failed write has used up the invitation: %v", err)
	}

	m = mustNew(t, opts)
	if retry, other := m.invitations.recordUse(id, first, now), m.invitations.recordUse(id, second, now); retry != nil ||
		!errors.Is(other, errInvitation) {
		t.Errorf("after a restart, the guest gets %v, and another host %v", retry, other)
	}

	if _, err := m.invitations.create(now.Add(2*time.Hour), time.Hour, 1); err != nil {
		t.Fatal(err)
	}
	if !mustNew(t, opts).invitations.keyOf(id).IsZero() {
		t.Error("an expired invitation stays on disk")
	}
}

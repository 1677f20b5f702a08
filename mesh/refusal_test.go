package mesh

import (
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// Gossip takes a node only with a valid record of a member, under that member's own name and address. Each refusal is
// counted by its reason.
func TestGossipRefusesNodes(t *testing.T) {
	meshSecret, id := secret.New(), newIdentity(t)
	for _, c := range []struct {
		about   string
		proto   uint8
		spoil   func(*Mesh, *memberlist.Node)
		counter string
	}{
		{"valid", 1, func(*Mesh, *memberlist.Node) {}, ""},
		{"later protocol", 99, func(*Mesh, *memberlist.Node) {}, "node_rejected_version"},
		{"truncated record", 1, func(_ *Mesh, n *memberlist.Node) { n.Meta = n.Meta[1:] }, "node_rejected_record"},
		{"another name", 1, func(_ *Mesh, n *memberlist.Node) { n.Name += "0" }, "node_rejected_name"},
		{"another address", 1, func(_ *Mesh, n *memberlist.Node) { n.Addr[15]++ }, "node_rejected_name"},
		{"another port", 1, func(_ *Mesh, n *memberlist.Node) { n.Port++ }, "node_rejected_name"},
		{"evicted", 1, func(m *Mesh, _ *memberlist.Node) {
			m.members.keyring = secret.Keyring{}.Replace([]peer.ID{m.id}, []peer.ID{id.ID()})
		}, "node_rejected_secret"},
		{"too many nodes", 1, func(m *Mesh, _ *memberlist.Node) {
			for i := range oplog.MaxAuthors {
				m.members.gossipNodes[fmt.Sprint(i)] = node{}
			}
		}, "node_rejected_crowd"},
	} {
		m := quietMesh(t, meshSecret)
		raw, err := SignRecord(id, meshSecret, Record{Epoch: 1, ProtoMin: c.proto, ProtoMax: c.proto})
		if err != nil {
			t.Fatal(err)
		}
		rec, err := VerifyRecord(raw, meshSecret)
		if err != nil {
			t.Fatal(err)
		}
		n := &memberlist.Node{
			Name: rec.Name(), Addr: m.controlAddr(id.ID()).AsSlice(), Port: uint16(m.opts.GossipPort), Meta: raw,
		}
		c.spoil(m, n)

		err = (&delegate{m.shared, m.members, m.writer}).NotifyAlive(n)
		if accepted := c.counter == ""; (err == nil) != accepted || (m.members.hosts[id.ID()] != nil) != accepted {
			t.Errorf("%s: %v, want it accepted and stored: %t", c.about, err, accepted)
		}
		if c.counter != "" && m.Counters()[c.counter] != 1 {
			t.Errorf("%s: counters = %v, want %s", c.about, m.Counters(), c.counter)
		}
	}
}

// A member's invalid entries are counted against it, and it cannot speak for another host.
func TestInvalidEntriesAreBlamedOnTheirAuthor(t *testing.T) {
	opts := idleOptions(t)
	opts.Check = func(_ peer.ID, _ oplog.Kind, payload []byte) error {
		if string(payload) == "bad" {
			return errors.New("malformed")
		}
		return nil
	}
	victim := newIdentity(t)
	record, err := SignRecord(victim, opts.Secret, Record{Epoch: 1, ProtoMin: 1, ProtoMax: 1})
	if err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string]struct {
		draft  oplog.Draft
		blamed bool
	}{
		"a valid name":          {oplog.Draft{Kind: oplog.KindName, Payload: []byte("good")}, false},
		"a malformed name":      {oplog.Draft{Kind: oplog.KindName, Payload: []byte("bad")}, true},
		"a later record":        {oplog.Draft{Kind: oplog.KindHost, Payload: []byte{recordVersion + 1}}, false},
		"a malformed record":    {oplog.Draft{Kind: oplog.KindHost, Payload: []byte{recordVersion}}, true},
		"another host's record": {oplog.Draft{Kind: oplog.KindHost, Payload: record}, true},
	} {
		var log strings.Builder
		opts.Store, opts.Log = newDisk(), slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))
		m, author := mustNew(t, opts), newLogAuthor(t, opts.Secret)
		_, _ = m.logs.merge(author.write(t, 1, 2, c.draft), gossipFrom(peer.ID{9}))

		blamed := slices.ContainsFunc(strings.Split(log.String(), "\n"), func(line string) bool {
			return strings.Contains(line, "err=") && strings.Contains(line, author.id.ID().String())
		})
		if blamed != c.blamed || m.members.hosts[victim.ID()] != nil {
			t.Errorf("%s: blamed: %t, want %t, and no new host; log:\n%s", name, blamed, c.blamed, &log)
		}
	}
}

func TestSuccessfulSyncsAreNotCountedAsFailed(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		hosts := w.meshOf(2)
		advance(time.Minute)
		if err := hosts[0].mesh.Sync(t.Context(), hosts[1].id.ID()); err != nil {
			t.Fatal(err)
		}
		if got := hosts[0].mesh.Counters(); got["syncs"] == 0 || got["sync_failed"] > 0 {
			t.Errorf("counters = %v, want syncs, and none that failed", got)
		}
	})
}

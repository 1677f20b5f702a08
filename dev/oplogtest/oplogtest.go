// Package oplogtest signs oplog entries on behalf of fake hosts, for tests.
package oplogtest

import (
	"testing"

	"weft/ipam"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// Signer is a host that signs entries.
type Signer struct {
	ID   *peer.Identity
	mesh secret.MeshID
	seq  uint64
}

// New creates a fake host in the mesh with the given secret.
func New(t testing.TB, s secret.Secret) *Signer {
	t.Helper()
	id, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	return &Signer{ID: id, mesh: s.MeshID(), seq: 1}
}

// Entry signs the next entry of its first epoch.
func (s *Signer) Entry(t testing.TB, kind oplog.Kind, payload []byte) oplog.Entry {
	t.Helper()
	s.seq++
	return s.EntryAt(t, 1, s.seq, kind, payload)
}

// EntryAt signs an entry at a given position in its oplog.
func (s *Signer) EntryAt(t testing.TB, epoch, seq uint64, kind oplog.Kind, payload []byte) oplog.Entry {
	t.Helper()
	e, err := oplog.SignEntry(s.ID,
		s.mesh, oplog.Entry{Author: s.ID.ID(), Epoch: epoch, Seq: seq, Kind: kind, Payload: payload})
	if err != nil {
		t.Fatal(err)
	}
	return e
}

// Grant signs a grant of its own.
func (s *Signer) Grant(t testing.TB, g ipam.Grant) oplog.Entry {
	t.Helper()
	b, err := g.AppendBinary([]byte{1})
	if err != nil {
		t.Fatal(err)
	}
	return s.Entry(t, oplog.KindIPAM, b)
}

package mesh

import (
	"context"
	"net"

	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/mesh/wire"
	"weft/peer"
)

// This file keeps the identifiers of release 0.1.0 that have moved to other packages, and what the router no longer
// uses.

// Begin is the name that release 0.1.0 used for [oplog.EpochHeader].
//
// Deprecated: Use [oplog.EpochHeader].
type Begin = oplog.EpochHeader

// MeshID is the name that release 0.1.0 used for [secret.MeshID].
//
// Deprecated: Use [secret.MeshID].
type MeshID = secret.MeshID

// Secret is the name that release 0.1.0 used for [secret.Secret].
//
// Deprecated: Use [secret.Secret].
type Secret = secret.Secret

// Token is the name that release 0.1.0 used for [secret.Token].
//
// Deprecated: Use [secret.Token].
type Token = secret.Token

// WeakPasswordError is the name that release 0.1.0 used for [secret.WeakPasswordError].
//
// Deprecated: Use [secret.WeakPasswordError].
type WeakPasswordError = secret.WeakPasswordError

// Session is the name that release 0.1.0 used for [session.Session].
//
// Deprecated: Use [session.Session].
type Session = session.Session

// VersionError is the name that release 0.1.0 used for [session.VersionError].
//
// Deprecated: Use [session.VersionError].
type VersionError = session.VersionError

// TLV is the name that release 0.1.0 used for [wire.TLV].
//
// Deprecated: Use [wire.TLV].
type TLV = wire.TLV

// KindBegin is the name that release 0.1.0 used for [oplog.KindEpochHeader].
//
// Deprecated: Use [oplog.KindEpochHeader].
const KindBegin = oplog.KindEpochHeader

// KindTaken is the name that release 0.1.0 used for [oplog.KindCompacted].
//
// Deprecated: Use [oplog.KindCompacted].
const KindTaken = oplog.KindCompacted

// KindGrant is the name that releases up to 0.14.0 used for [KindIPAM].
//
// Deprecated: Use [KindIPAM].
const KindGrant = oplog.KindIPAM

// ErrNotWeft is the name that release 0.1.0 used for [session.ErrNotWeft].
//
// Deprecated: Use [session.ErrNotWeft].
var ErrNotWeft = session.ErrNotWeft

// ErrTooBig is the name that release 0.1.0 used for [session.ErrTooBig].
//
// Deprecated: Use [session.ErrTooBig].
var ErrTooBig = session.ErrTooBig

// ErrVersion is the name that release 0.1.0 used for [session.ErrVersion].
//
// Deprecated: Use [session.ErrVersion].
var ErrVersion = session.ErrVersion

// ErrWrongSecret is the name that release 0.1.0 used for [session.ErrWrongSecret].
//
// Deprecated: Use [session.ErrWrongSecret].
var ErrWrongSecret = session.ErrWrongSecret

// AppendEntries is the name that release 0.1.0 used for [oplog.AppendEntries].
//
// Deprecated: Use [oplog.AppendEntries].
func AppendEntries(b []byte, es ...Entry) []byte {
	return oplog.AppendEntries(b, es...)
}

// ParseEntry is the name that release 0.1.0 used for [oplog.ParseEntry].
//
// Deprecated: Use [oplog.ParseEntry].
func ParseEntry(b []byte) (Entry, error) {
	return oplog.ParseEntry(b)
}

// SplitEntries is the name that release 0.1.0 used for [oplog.SplitEntries].
//
// Deprecated: Use [oplog.SplitEntries].
func SplitEntries(b []byte) ([]Entry, error) {
	return oplog.SplitEntries(b)
}

// SignEntry is the name that release 0.1.0 used for [oplog.SignEntry].
//
// Deprecated: Use [oplog.SignEntry].
func SignEntry(id *peer.Identity, mesh MeshID, e Entry) (Entry, error) {
	return oplog.SignEntry(id, mesh, e)
}

// NewBegin is the name that release 0.1.0 used for [oplog.NewEpochHeader].
//
// Deprecated: Use [oplog.NewEpochHeader].
func NewBegin(id *peer.Identity, s Secret, secretEpoch uint32, bootNonce uint64, snapshot uint32) Begin {
	return oplog.NewEpochHeader(id, s, secretEpoch, bootNonce, snapshot)
}

// ParseBegin is the name that release 0.1.0 used for [oplog.ParseEpochHeader].
//
// Deprecated: Use [oplog.ParseEpochHeader].
func ParseBegin(b []byte) (Begin, error) {
	return oplog.ParseEpochHeader(b)
}

// VerifyBegin is the name that release 0.1.0 used for [oplog.VerifyEpochHeader].
//
// Deprecated: Use [oplog.VerifyEpochHeader].
func VerifyBegin(e Entry, s Secret) (Begin, error) {
	return oplog.VerifyEpochHeader(e, s)
}

// NewSecret is the name that release 0.1.0 used for [secret.New].
//
// Deprecated: Use [secret.New].
func NewSecret() Secret {
	return secret.New()
}

// SecretFromBytes is the name that release 0.1.0 used for [secret.FromBytes].
//
// Deprecated: Use [secret.FromBytes].
func SecretFromBytes(b []byte) (Secret, error) {
	return secret.FromBytes(b)
}

// SecretFromPassword is the name that release 0.1.0 used for [secret.FromPassword].
//
// Deprecated: Use [secret.FromPassword].
func SecretFromPassword(password string, force bool) (Secret, error) {
	return secret.FromPassword(password, force)
}

// ParseToken is the name that release 0.1.0 used for [secret.ParseToken].
//
// Deprecated: Use [secret.ParseToken].
func ParseToken(text string) (Token, error) {
	return secret.ParseToken(text)
}

// Client is the name that release 0.1.0 used for [session.Client].
//
// Deprecated: Use [session.Client].
func Client(ctx context.Context, conn net.Conn, id *peer.Identity, s Secret) (*Session, error) {
	return session.Client(ctx, conn, id, s)
}

// Server is the name that release 0.1.0 used for [session.Server].
//
// Deprecated: Use [session.Server].
func Server(ctx context.Context, conn net.Conn, id *peer.Identity, s Secret) (*Session, error) {
	return session.Server(ctx, conn, id, s, nil)
}

// SetFounding creates the mesh and persists f before returning. It fails if this host is in another mesh.
func (m *Mesh) SetFounding(f Founding) error { return m.bootstrapper.setFounding(f) }

// SetBase is the name that releases up to 0.14.0 used for [Mesh.SetFullState].
//
// Deprecated: Use [Mesh.SetFullState].
func (m *Mesh) SetBase(f func() []Draft) { m.SetFullState(f) }

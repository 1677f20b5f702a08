package peer

import (
	"crypto/ed25519"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"io"
	"log/slog"
)

// Identity holds a host's private keys: an Ed25519 signing key, and one X25519 key each for the WireGuard device
// and the join handshake. Each key has a single purpose, except that the WireGuard key also signs
// [Identity.KeyProof]. Printing or logging an Identity reveals only its ID.
type Identity struct {
	signingKey             ed25519.PrivateKey
	wgPrivate, joinPrivate Key
	wgPub, joinPub         Key
	keyProof               []byte // binds the WireGuard key to this identity; see KeyProof
	id                     ID
}

// NewIdentity creates an in-memory identity for tests. Hosts use [LoadIdentity].
func NewIdentity() (*Identity, error) {
	var seed [ed25519.SeedSize]byte
	// Read never fails (crypto/rand, Go 1.24).
	rand.Read(seed[:])
	return newIdentity(seed, newPrivateKey(), newPrivateKey()), nil
}

func newIdentity(seed [ed25519.SeedSize]byte, wg, join Key) *Identity {
	sign := ed25519.NewKeyFromSeed(seed[:])
	public := sign.Public().(ed25519.PublicKey)
	return &Identity{
		signingKey:  sign,
		wgPrivate:   wg,
		wgPub:       wg.publicKey(),
		joinPrivate: join,
		joinPub:     join.publicKey(),
		keyProof:    newKeyProof(wg, public),
		id:          IDOf(public),
	}
}

// ID is the host's peer ID.
func (i *Identity) ID() ID { return i.id }

// Public is the key that verifies what [Identity.Sign] signed.
func (i *Identity) Public() ed25519.PublicKey { return i.signingKey.Public().(ed25519.PublicKey) }

// Sign returns the 64-byte Ed25519 signature of msg (RFC 8032).
func (i *Identity) Sign(msg []byte) []byte { return ed25519.Sign(i.signingKey, msg) }

// WireGuardPublic is the public key of the host's WireGuard device.
func (i *Identity) WireGuardPublic() Key { return i.wgPub }

// WireGuardPrivate is the device's private key, for [Options]. Never print it.
func (i *Identity) WireGuardPrivate() Key { return i.wgPrivate }

// JoinPublic is the public static key of the join handshake.
func (i *Identity) JoinPublic() Key { return i.joinPub }

// JoinPrivate is the private static key of the join handshake. Never print it.
func (i *Identity) JoinPrivate() Key { return i.joinPrivate }

// The following methods have value receivers, so that printing a copy does not reveal keys either.

// String returns the ID.
func (i Identity) String() string { return i.id.String() }

// Format prints the ID for every verb, %#v and %x included.
func (i Identity) Format(f fmt.State, _ rune) { _, _ = io.WriteString(f, i.id.String()) }

// LogValue logs the ID.
func (i Identity) LogValue() slog.Value { return slog.StringValue(i.id.String()) }

// MarshalJSON encodes only the ID.
func (i Identity) MarshalJSON() ([]byte, error) { return json.Marshal(i.id) }

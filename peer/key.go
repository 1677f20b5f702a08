package peer

import (
	"crypto/ecdh"
	"crypto/rand"
	"encoding/base64"
)

// Key is a Curve25519 public or private key (RFC 7748), or a preshared key. Only public keys may be printed; the
// types in this package that hold secret keys redact them.
type Key [32]byte

// IsZero reports whether the key is unset.
func (k Key) IsZero() bool { return k == Key{} }

// String returns the key in base64, like wg(8). Use it for public keys only.
func (k Key) String() string { return base64.StdEncoding.EncodeToString(k[:]) }

// newPrivateKey generates a clamped X25519 private key. WireGuard devices clamp their key, and wireguard.Open
// compares it with the desired one.
func newPrivateKey() Key {
	var k Key
	// Read never fails (crypto/rand, Go 1.24).
	rand.Read(k[:])
	return k.clamped()
}

// clamped returns k clamped for use as an X25519 private key (RFC 7748, section 5).
func (k Key) clamped() Key {
	k[0] &= 248
	k[31] = k[31]&127 | 64
	return k
}

// publicKey is the public key that belongs to the private key k.
func (k Key) publicKey() Key {
	priv, err := ecdh.X25519().NewPrivateKey(k[:])
	if err != nil {
		panic("peer: X25519 refused 32 bytes: " + err.Error()) // only the length can be wrong
	}
	return Key(priv.PublicKey().Bytes())
}

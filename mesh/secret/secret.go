package secret

import (
	"bytes"
	"crypto/hkdf"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	"crypto/subtle"
	"encoding/base32"
	"encoding/binary"
	"errors"
	"fmt"

	"golang.org/x/crypto/argon2"

	"weft/peer"
)

// Secret is the 256-bit key that admits a host to a mesh and from which all other keys derive. The zero value
// is no secret.
//
// It is redacted by fmt, slog and encoding/json. The bytes are held in a closure because fmt calls no methods
// on unexported struct fields and follows pointers there, but prints only the address of a func. Compare with
// Equal; == does not compile.
type Secret struct {
	redacted
	key func() *[32]byte // nil: no secret
}

func hide(k [32]byte) Secret { return Secret{key: func() *[32]byte { return &k }} }

// New generates a random secret.
func New() Secret {
	var k [32]byte
	// Read never fails: crypto/rand terminates the program instead.
	rand.Read(k[:])
	return hide(k)
}

// passwordSalt is fixed, so that all hosts derive the same secret from a password. It only makes
// weft's hashes differ from those of other programs.
const passwordSalt = "weft password v1"

// FromPassword derives a secret from a password with argon2id (RFC 9106; 64 MiB, 3 passes, 2 lanes), which
// takes about half a second. An attacker impersonating a host can test guesses at that cost, so a weak
// password is rejected with a *WeakPasswordError unless force is set.
func FromPassword(password string, force bool) (Secret, error) {
	if password == "" {
		return Secret{}, errors.New("read password: it is empty")
	}
	if reason := weakness(password); reason != "" && !force {
		return Secret{}, &WeakPasswordError{Reason: reason}
	}
	sum := argon2.IDKey([]byte(password), []byte(passwordSalt), 3, 64*1024, 2, 32)
	return FromBytes(sum)
}

// FromBytes restores a secret from the 32 bytes that Bytes returns. It rejects all zeros.
func FromBytes(b []byte) (Secret, error) {
	if len(b) != 32 {
		return Secret{}, fmt.Errorf("read secret: %d bytes, want 32", len(b))
	}
	if bytes.Equal(b, make([]byte, 32)) {
		return Secret{}, errors.New("read secret: all zero")
	}
	return hide([32]byte(b)), nil
}

// Bytes returns a copy of the 32 bytes, or nil for no secret. Use it only for tokens and the token file.
func (s Secret) Bytes() []byte {
	if s.key == nil {
		return nil
	}
	return bytes.Clone(s.key()[:])
}

// IsZero reports whether there is no secret.
func (s Secret) IsZero() bool { return s.key == nil }

// Equal reports whether s and o are the same secret, in constant time.
func (s Secret) Equal(o Secret) bool {
	if s.IsZero() || o.IsZero() {
		return s.IsZero() && o.IsZero()
	}
	return subtle.ConstantTimeCompare(s.key()[:], o.key()[:]) == 1
}

// derive is HKDF-SHA256 (RFC 5869, no salt) with info = label | epoch as 4 bytes, big endian | context. No label is a
// prefix of another, so distinct inputs always give a distinct info.
func (s Secret) derive(label string, epoch uint32, context []byte, n int) []byte {
	if s.key == nil {
		// Fail closed: the zero Secret yields random keys, which match nothing, rather than predictable ones.
		s = New()
	}

	info := binary.BigEndian.AppendUint32([]byte(label), epoch)
	info = append(info, context...)
	out, err := hkdf.Key(sha256.New, s.key()[:], nil, string(info), n)
	// HKDF fails only for n > 255*32, and all callers pass small constants.
	if err != nil {
		panic(err)
	}
	return out
}

// JoinKey returns the preshared key for the session handshake.
func (s Secret) JoinKey(epoch uint32) [32]byte {
	return [32]byte(s.derive("weft join-key v1", epoch, nil, 32))
}

// admissionKey is the key of Admission.
func (s Secret) admissionKey(epoch uint32) [32]byte {
	return [32]byte(s.derive("weft admission-key v1", epoch, nil, 32))
}

// Admission returns a proof that an identity holds the secret: the first 128 bits of an HMAC-SHA256 over the
// identity.
func (s Secret) Admission(epoch uint32, identity []byte) [16]byte {
	key := s.admissionKey(epoch)
	h := hmac.New(sha256.New, key[:])
	h.Write([]byte("weft admission v1"))
	h.Write(identity)
	return [16]byte(h.Sum(nil)[:16])
}

// GossipKey returns memberlist's 32-byte encryption key.
func (s Secret) GossipKey(epoch uint32) []byte {
	return s.derive("weft gossip-key v1", epoch, nil, 32)
}

// WireGuardPSK returns the preshared key for a pair of hosts. The order of a and b does not matter.
func (s Secret) WireGuardPSK(a, b peer.Key) peer.Key {
	if bytes.Compare(a[:], b[:]) > 0 {
		a, b = b, a
	}
	return peer.Key(s.derive("weft wg-psk v1", 0, append(a[:], b[:]...), 32))
}

// MeshID identifies a mesh. It derives from the original secret, so it survives rotation. It is never sent
// unencrypted.
type MeshID [10]byte

// MeshID returns the ID of the mesh created with this secret.
func (s Secret) MeshID() MeshID {
	return MeshID(s.derive("weft mesh-id v1", 0, nil, 10))
}

// idEncoding is RFC 4648 base32 in lower case without padding, as peer.ID uses.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// String returns 16 characters of lower-case base32.
func (m MeshID) String() string { return idEncoding.EncodeToString(m[:]) }

// Control returns the part of the ID that is embedded in control addresses.
func (m MeshID) Control() [5]byte { return [5]byte(m[:5]) }

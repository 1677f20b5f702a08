package peer

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/base32"
	"fmt"
	"strings"

	"weft/internal/abridge"
)

// ID is a host's permanent identifier: the first 80 bits of the SHA-256 of its Ed25519 public key. Its text form
// is 16 characters of lower-case base32.
type ID [10]byte

// idEncoding is RFC 4648 base32 in lower case and without padding. 10 bytes are exactly 16 characters, with no spare
// bits, so every ID has exactly one encoding.
var idEncoding = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

// IDOf returns the ID that belongs to an identity key.
func IDOf(pub ed25519.PublicKey) ID {
	sum := sha256.Sum256(pub)
	return ID(sum[:len(ID{})])
}

// ParseID parses the text form of an ID, ignoring case.
func ParseID(s string) (ID, error) {
	// The length is checked first, because the decoder skips line breaks.
	if len(s) != idEncoding.EncodedLen(len(ID{})) {
		return ID{}, fmt.Errorf("parse peer ID %q: want 16 characters, have %d", abridge.Text(s), len(s))
	}
	b, err := idEncoding.DecodeString(strings.ToLower(s))
	if err != nil || len(b) != len(ID{}) {
		return ID{}, fmt.Errorf("parse peer ID %q: only the letters a-z and the digits 2-7 are allowed",
			abridge.Text(s))
	}
	return ID(b), nil
}

// String returns the text form of the ID.
func (id ID) String() string { return idEncoding.EncodeToString(id[:]) }

// IsZero reports whether id is the zero ID.
func (id ID) IsZero() bool { return id == ID{} }

// Compare orders IDs by their bytes, and returns -1, 0 or 1. Their text forms sort differently, because base32
// puts digits after letters.
func (id ID) Compare(other ID) int { return bytes.Compare(id[:], other[:]) }

// MarshalText implements encoding.TextMarshaler.
func (id ID) MarshalText() ([]byte, error) { return []byte(id.String()), nil }

// UnmarshalText implements encoding.TextUnmarshaler.
func (id *ID) UnmarshalText(b []byte) error {
	v, err := ParseID(string(b))
	if err != nil {
		return err
	}
	*id = v
	return nil
}

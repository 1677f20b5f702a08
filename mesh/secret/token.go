package secret

import (
	"bytes"
	"crypto/sha256"
	"encoding/binary"
	"errors"
	"fmt"
	"strings"

	"weft/mesh/wire"
)

// Token is a join token: the secret and the addresses to dial. It prints as "(secret)"; Encode returns its
// text.
//
// An invitation is a token without the secret, which the issuing host exchanges for a full token.
type Token struct {
	redacted

	Mesh       MeshID // set by ParseToken; Encode reads it only for an invitation
	Secret     Secret // the mesh's original secret; zero for an invitation
	Number     uint32 // number of rotations
	Current    Secret // the current secret; zero if never rotated
	Invitation Secret
	Endpoints  []string // host[:port]
}

// Versions of the format. Each begins with a secret and the mesh's ID.
const (
	tokenUnrotated  = 1
	tokenRotated    = 2
	tokenInvitation = 3
)

const (
	tokenPrefix       = "weft1-"
	tokenChecksumLen  = 4  // length of the trailing checksum, a truncated SHA-256
	maxTokenEndpoints = 16 // more would not help
	maxTokenText      = 8192
)

var (
	errNoToken      = errors.New("not a join token: tokens begin with " + tokenPrefix)
	errCorruptToken = errors.New("join token is corrupt: copy the complete output of `weft token`")
)

// Encode returns "weft1-" followed by the lower-case base32 of: version u8 | secret 32 | mesh ID 10 |
// (version 2 only) number u32, current secret 32 | endpoint count u8 | {length u8, text}… | checksum, the
// first 4 bytes of the SHA-256 of everything before it. Version 1 is for a mesh whose secret was never
// rotated, and version 3 is an invitation. Endpoints that are not host[:port], and any after the 16th, are
// omitted. Without a secret, it returns "".
func (t Token) Encode() string {
	// An invitation has its own key in place of the secret, so the mesh ID cannot be derived from it.
	version, key, id := tokenUnrotated, t.Secret, t.Secret.MeshID()
	switch {
	case t.Secret.IsZero() && t.Invitation.IsZero():
		return ""
	case t.Secret.IsZero():
		version, key, id = tokenInvitation, t.Invitation, t.Mesh
	case t.Number > 0:
		version = tokenRotated
	}

	var endpoints []string
	for _, e := range t.Endpoints {
		if len(endpoints) < maxTokenEndpoints && validTarget(e) {
			endpoints = append(endpoints, e)
		}
	}

	b := append([]byte{uint8(version)}, key.Bytes()...)
	b = append(b, id[:]...)
	if version == tokenRotated {
		b = append(binary.BigEndian.AppendUint32(b, t.Number), t.Current.Bytes()...)
	}
	b = append(b, uint8(len(endpoints)))
	for _, e := range endpoints {
		b = append(b, uint8(len(e)))
		b = append(b, e...)
	}

	// The checksum catches a token that was copied incompletely.
	sum := sha256.Sum256(b)
	return tokenPrefix + idEncoding.EncodeToString(append(b, sum[:tokenChecksumLen]...))
}

// ParseToken decodes the output of Encode. It ignores case and line breaks added by a terminal or mail
// client. Its errors never quote the text.
func ParseToken(text string) (Token, error) {
	b, err := decodeTokenText(text)
	if err != nil {
		return Token{}, err
	}

	// Every version starts with a key and the mesh's ID. The reader's errors are sticky, so End reports any of them.
	in := wire.Reader{Rest: b}
	version := in.U8()
	key := readSecret(&in)
	token := Token{Mesh: MeshID(in.Take(len(MeshID{})))}
	switch version {
	case 0:
		return Token{}, errCorruptToken
	case tokenUnrotated:
		token.Secret = key
	case tokenRotated:
		token.Secret, token.Number, token.Current = key, in.U32(), readSecret(&in)
	case tokenInvitation:
		token.Invitation = key
	default:
		return Token{}, fmt.Errorf("join token is from a newer weft (format %d): upgrade this host", version)
	}

	for range in.U8() {
		endpoint := string(in.Take(int(in.U8())))
		if !validTarget(endpoint) {
			return Token{}, errCorruptToken
		}
		token.Endpoints = append(token.Endpoints, endpoint)
	}
	if in.End() != nil || len(token.Endpoints) > maxTokenEndpoints {
		return Token{}, errCorruptToken
	}

	// The mesh ID derives from the secret, so the two must agree. An invitation has no secret to check it with.
	wrongMesh := version != tokenInvitation && token.Mesh != key.MeshID()
	neverRotated := version == tokenRotated && token.Number == 0
	if wrongMesh || neverRotated {
		return Token{}, errCorruptToken
	}
	return token, nil
}

// decodeTokenText returns the bytes that the text of a token encodes, without the checksum, which it verifies.
func decodeTokenText(text string) ([]byte, error) {
	if len(text) > maxTokenText {
		return nil, errNoToken
	}

	text = strings.ToLower(strings.Join(strings.Fields(text), ""))
	body, ok := strings.CutPrefix(text, tokenPrefix)
	if !ok {
		if isNewerToken(text) {
			return nil, errors.New("join token is from a newer weft: upgrade this host")
		}
		return nil, errNoToken
	}

	// Encoding again catches a changed last character, whose unused bits the decoder ignores.
	b, err := idEncoding.DecodeString(body)
	if err != nil || len(b) < tokenChecksumLen || idEncoding.EncodeToString(b) != body {
		return nil, errCorruptToken
	}
	b, sum := b[:len(b)-tokenChecksumLen], b[len(b)-tokenChecksumLen:]
	// The checksum catches a token that was copied incompletely.
	if want := sha256.Sum256(b); !bytes.Equal(sum, want[:tokenChecksumLen]) {
		return nil, errCorruptToken
	}
	return b, nil
}

// isNewerToken reports whether text begins like the token of a later release, such as "weft2-".
func isNewerToken(text string) bool {
	rest, ok := strings.CutPrefix(text, "weft")
	n, _, dash := strings.Cut(rest, "-")
	return ok && dash && n != "" && n[0] != '0' && strings.Trim(n, "0123456789") == ""
}

// validTarget reports whether e can be host[:port]: printable ASCII without spaces.
func validTarget(e string) bool {
	isInvalid := func(r rune) bool { return r <= ' ' || r > '~' }
	return e != "" && len(e) <= 255 && !strings.ContainsFunc(e, isInvalid)
}

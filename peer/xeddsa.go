package peer

import (
	"bytes"
	"crypto/ed25519"
	"crypto/sha512"

	"filippo.io/edwards25519"
	"filippo.io/edwards25519/field"
)

// XEdDSA signs with an X25519 key: see "The XEdDSA and VXEdDSA Signature Schemes", revision 1, section 2
// (https://signal.org/docs/specifications/xeddsa/). The result is an Ed25519 signature (RFC 8032) whose public key is
// the Edwards point with sign bit 0 that corresponds to the X25519 key. libsignal deviates from the specification by
// storing the sign bit in the signature. That variant is not supported.

// xeddsaNonce is the domain separation prefix of hash_1: 2^256 - 2, little endian. It is not the canonical encoding of
// any point, so the input of the challenge hash, which begins with the point R, never has this prefix.
var xeddsaNonce = append([]byte{0xfe}, bytes.Repeat([]byte{0xff}, 31)...)

// xeddsaSign signs msg with an X25519 private key. random must be secret, and new for each signature.
func xeddsaSign(private Key, msg []byte, random [64]byte) []byte {
	a, err := edwards25519.NewScalar().SetBytesWithClamping(private[:])
	if err != nil {
		panic("peer: a scalar refused 32 bytes: " + err.Error()) // only the length can be wrong
	}

	// The variables follow the specification: a is the private scalar, and point is the public key A.
	point := new(edwards25519.Point).ScalarBaseMult(a).Bytes()
	if point[31]>>7 == 1 {
		// The verifier assumes the sign bit 0, so sign with -a, whose public key has that sign.
		a.Negate(a)
		point[31] &= 0x7f
	}

	// The rest is an Ed25519 signature, R followed by r + h*a, whose nonce r also depends on the random bytes.
	r := hashToScalar(xeddsaNonce, a.Bytes(), msg, random[:])
	sig := new(edwards25519.Point).ScalarBaseMult(r).Bytes()
	h := hashToScalar(sig, point, msg)
	return append(sig, edwards25519.NewScalar().MultiplyAdd(h, a, r).Bytes()...)
}

// xeddsaVerify reports whether the owner of an X25519 public key has signed msg.
func xeddsaVerify(public Key, msg, sig []byte) bool {
	point, ok := edwardsOf(public)
	return ok && len(sig) == ed25519.SignatureSize && ed25519.Verify(point, msg, sig)
}

// edwardsOf converts an X25519 public key u to the Edwards point with sign bit 0 and y = (u-1)/(u+1) (RFC 7748, section
// 4.1). It rejects non-canonical encodings, points on the twist, and low-order points, for which signatures can be
// forged.
func edwardsOf(public Key) (ed25519.PublicKey, bool) {
	// SetBytes ignores the top bit and reduces modulo p, hence the comparison.
	u, err := new(field.Element).SetBytes(public[:])
	if err != nil || !bytes.Equal(u.Bytes(), public[:]) {
		return nil, false
	}

	one := new(field.Element).One()
	// The inverse of 0 is 0, as XEdDSA specifies.
	y := new(field.Element).Invert(new(field.Element).Add(u, one))
	y.Multiply(y, new(field.Element).Subtract(u, one))

	// Decoding fails for a point on the twist.
	point, err := new(edwards25519.Point).SetBytes(y.Bytes())
	if err != nil {
		return nil, false
	}

	// A point has a low order if multiplying it by the cofactor gives the identity.
	if new(edwards25519.Point).MultByCofactor(point).Equal(edwards25519.NewIdentityPoint()) == 1 {
		return nil, false
	}
	return y.Bytes(), true
}

func hashToScalar(parts ...[]byte) *edwards25519.Scalar {
	h := sha512.New()
	for _, p := range parts {
		h.Write(p)
	}
	s, err := edwards25519.NewScalar().SetUniformBytes(h.Sum(nil))
	if err != nil {
		panic("peer: a scalar refused a SHA-512: " + err.Error()) // only the length can be wrong
	}
	return s
}

package peer

import (
	"crypto/ed25519"
	"crypto/rand"
)

// keyProofDomain prefixes the identity's public key in the signed message. It omits the mesh ID, because key
// ownership does not depend on the mesh.
const keyProofDomain = "weft wireguard key v1"

// newKeyProof signs the identity's public key with the WireGuard key.
func newKeyProof(wg Key, identity ed25519.PublicKey) []byte {
	var random [64]byte
	// Read never fails (crypto/rand, Go 1.24).
	rand.Read(random[:])
	return xeddsaSign(wg, keyProofMessage(identity), random)
}

func keyProofMessage(identity ed25519.PublicKey) []byte {
	return append([]byte(keyProofDomain), identity...)
}

// KeyProof returns the 64-byte signature that binds the host's WireGuard key to this identity. It is constant for
// the lifetime of the Identity.
func (i *Identity) KeyProof() []byte { return append([]byte(nil), i.keyProof...) }

// VerifyKeyProof reports whether the proof for this identity was signed with the private half of the WireGuard
// key. It prevents a host from claiming another host's key.
func VerifyKeyProof(identity ed25519.PublicKey, wg Key, proof []byte) bool {
	return xeddsaVerify(wg, keyProofMessage(identity), proof)
}

package oplog

import (
	"crypto/ed25519"
	"crypto/hmac"
	"encoding/binary"
	"errors"
	"fmt"

	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
)

// EpochHeader is the payload of an epoch's first entry. It holds everything needed to verify the oplog, so
// any host can relay it.
type EpochHeader struct {
	Identity ed25519.PublicKey // 32 bytes; its hash is the author's ID
	// Admission proves that the author holds the mesh secret. It is computed with the entry's SecretEpoch.
	Admission [16]byte
	BootNonce uint64 // of the router instance that opened the epoch
	// Snapshot is the number of leading entries, including this one, that make up the author's full state.
	Snapshot uint32
	Ext      []wire.TLV
}

// NewEpochHeader returns a header with id's public key and admission proof.
func NewEpochHeader(
	id *peer.Identity,
	s secret.Secret,
	secretEpoch uint32,
	bootNonce uint64,
	snapshot uint32,
) EpochHeader {
	return EpochHeader{
		Identity:  id.Public(),
		Admission: s.Admission(secretEpoch, id.Public()),
		BootNonce: bootNonce,
		Snapshot:  snapshot,
	}
}

// MarshalBinary encodes h as identity 32 | admission 16 | boot nonce 8 | snapshot 4 | extensions {type u8, length u8,
// value}… to the end.
func (h EpochHeader) MarshalBinary() ([]byte, error) {
	if len(h.Identity) != ed25519.PublicKeySize || h.Snapshot == 0 {
		return nil, errors.New("encode epoch header: no identity, or an empty snapshot")
	}
	b := append([]byte{}, h.Identity...)
	b = append(b, h.Admission[:]...)
	b = binary.BigEndian.AppendUint64(b, h.BootNonce)
	b = binary.BigEndian.AppendUint32(b, h.Snapshot)
	return wire.AppendTLVs(b, h.Ext)
}

// ParseEpochHeader decodes the output of MarshalBinary.
func ParseEpochHeader(b []byte) (EpochHeader, error) {
	// The reader's errors are sticky, so all fields are read before End checks for one.
	r := wire.NewReader(b, maxPayload)
	header := EpochHeader{
		Identity:  append(ed25519.PublicKey{}, r.Take(ed25519.PublicKeySize)...),
		Admission: [16]byte(r.Take(16)),
		BootNonce: r.U64(),
		Snapshot:  r.U32(),
	}
	header.Ext = r.TLVs(len(r.Rest))
	// The header counts as an entry of its snapshot, so the length is at least 1.
	if header.Snapshot == 0 {
		r.Fail("empty snapshot")
	}
	if err := r.End(); err != nil {
		return EpochHeader{}, fmt.Errorf("parse epoch header: %w", err)
	}
	return header, nil
}

// VerifyEpochHeader parses the payload and checks the entry's signature, and that the author has
// the secret.
func VerifyEpochHeader(e Entry, s secret.Secret) (EpochHeader, error) {
	if e.Kind != KindEpochHeader {
		return EpochHeader{}, fmt.Errorf("verify epoch header of %v: entry is of kind %d", e.Author, e.Kind)
	}

	header, err := ParseEpochHeader(e.Payload)
	if err != nil {
		return EpochHeader{}, err
	}

	// The header has the key that it is signed with. Verify checks that the key hashes to the author's ID.
	if err := e.Verify(header.Identity, s.MeshID()); err != nil {
		return EpochHeader{}, err
	}

	// Anybody can create an identity, so the author must also prove that it has the secret.
	want := s.Admission(e.SecretEpoch, header.Identity)
	if !hmac.Equal(want[:], header.Admission[:]) {
		return EpochHeader{}, fmt.Errorf("verify epoch header of %v: admission proof does not match the mesh secret",
			e.Author)
	}
	return header, nil
}

// Package x25519 provides Noise's DH25519 function at half the cost of the Noise library's own.
//
// The library passes private keys as bytes, and crypto/ecdh derives the public key each time it parses one, which
// costs as much as the key agreement itself. This implementation parses each key once.
package x25519

import (
	"crypto/ecdh"
	"crypto/rand"
	"crypto/subtle"
	"fmt"
	"io"

	"github.com/flynn/noise"
)

const keySize = 32

// DH implements noise.DHFunc for one handshake. It is not safe for concurrent use.
type DH struct {
	static, ephemeral *ecdh.PrivateKey
}

// New returns the function for one handshake. static may be nil, and is then parsed on first use.
func New(static *ecdh.PrivateKey) *DH { return &DH{static: static} }

// GenerateKeypair creates the handshake's ephemeral key.
func (d *DH) GenerateKeypair(random io.Reader) (noise.DHKey, error) {
	if random == nil {
		random = rand.Reader
	}

	private := make([]byte, keySize)
	if _, err := io.ReadFull(random, private); err != nil {
		return noise.DHKey{}, fmt.Errorf("generate an ephemeral key: %w", err)
	}
	key, err := ecdh.X25519().NewPrivateKey(private)
	if err != nil {
		return noise.DHKey{}, err
	}

	d.ephemeral = key
	return noise.DHKey{Private: private, Public: key.PublicKey().Bytes()}, nil
}

// DH returns the shared secret. It fails if public is a low-order point.
func (d *DH) DH(private, public []byte) ([]byte, error) {
	remote, err := ecdh.X25519().NewPublicKey(public)
	if err != nil {
		return nil, err
	}
	key, err := d.parsePrivateKey(private)
	if err != nil {
		return nil, err
	}
	return key.ECDH(remote)
}

// parsePrivateKey returns the parsed form of a private key. A handshake has only two, so a key that is not cached yet
// is the static one.
func (d *DH) parsePrivateKey(private []byte) (*ecdh.PrivateKey, error) {
	for _, key := range []*ecdh.PrivateKey{d.static, d.ephemeral} {
		if key == nil {
			continue
		}
		keyBytes := key.Bytes()
		same := subtle.ConstantTimeCompare(keyBytes, private) == 1
		clear(keyBytes)
		if same {
			return key, nil
		}
	}

	key, err := ecdh.X25519().NewPrivateKey(private)
	if err == nil {
		d.static = key
	}
	return key, err
}

// DHLen returns the size of a public key and of a shared secret.
func (*DH) DHLen() int { return keySize }

// DHName returns the function's name in the Noise protocol name.
func (*DH) DHName() string { return "25519" }

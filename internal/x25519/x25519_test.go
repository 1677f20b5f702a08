package x25519

import (
	"bytes"
	"math/rand/v2"
	"testing"

	"github.com/flynn/noise"
)

func TestSameAsNoise(t *testing.T) {
	ours, theirs := rand.NewChaCha8([32]byte{1}), rand.NewChaCha8([32]byte{1})
	dh := New(nil)
	if dh.DHName() != noise.DH25519.DHName() || dh.DHLen() != noise.DH25519.DHLen() {
		t.Errorf("the function is %s with %d bytes", dh.DHName(), dh.DHLen())
	}

	var keys []noise.DHKey
	for range 4 {
		got, err := dh.GenerateKeypair(ours)
		want, _ := noise.DH25519.GenerateKeypair(theirs)
		if err != nil || !bytes.Equal(got.Private, want.Private) || !bytes.Equal(got.Public, want.Public) {
			t.Fatalf("generated %x, %v; want %x", got.Public, err, want.Public)
		}
		keys = append(keys, got)
	}

	// The last key is the ephemeral one, and each of the others is parsed on first use.
	for _, a := range keys {
		for _, b := range keys {
			got, err := dh.DH(a.Private, b.Public)
			if want, _ := noise.DH25519.DH(a.Private, b.Public); err != nil || !bytes.Equal(got, want) {
				t.Errorf("shared secret %x, %v; want %x", got, err, want)
			}
		}
	}
}

func TestBadKeys(t *testing.T) {
	d := New(nil)
	key, err := d.GenerateKeypair(nil)
	if err != nil {
		t.Fatal(err)
	}

	for name, c := range map[string][2][]byte{
		"low-order point":   {key.Private, make([]byte, keySize)},
		"short public key":  {key.Private, key.Public[1:]},
		"short private key": {key.Private[1:], key.Public},
	} {
		if _, err := d.DH(c[0], c[1]); err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

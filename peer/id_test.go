package peer

import (
	"bytes"
	"crypto/ed25519"
	"encoding/json"
	"net/netip"
	"strings"
	"testing"
)

func TestIDText(t *testing.T) {
	pub := ed25519.NewKeyFromSeed(make([]byte, 32)).Public().(ed25519.PublicKey)
	id := IDOf(pub)

	t.Run("String", func(t *testing.T) {
		// Computed by another program: base32(sha256(3b6a27bc…da29)[:10]).
		if got, want := id.String(), "copdsqhgjnkjc4ra"; got != want {
			t.Errorf("ID %s, want %s", got, want)
		}
	})

	t.Run("ParseID", func(t *testing.T) {
		for _, s := range []string{id.String(), strings.ToUpper(id.String())} {
			back, err := ParseID(s)
			if err != nil {
				t.Fatalf("ParseID(%q): %v", s, err)
			}
			if back != id {
				t.Errorf("ParseID(%q) = %v, want %v", s, back, id)
			}
		}
	})

	t.Run("JSON", func(t *testing.T) {
		type doc struct{ Peer ID }
		b, err := json.Marshal(doc{id})
		if err != nil {
			t.Fatalf("Marshal: %v", err)
		}
		if want := `{"Peer":"` + id.String() + `"}`; string(b) != want {
			t.Errorf("Marshal = %s, want %s", b, want)
		}

		var back doc
		if err := json.Unmarshal(b, &back); err != nil {
			t.Fatalf("Unmarshal: %v", err)
		}
		if back.Peer != id {
			t.Errorf("Peer = %v, want %v", back.Peer, id)
		}
	})

	var zero ID
	t.Run("IsZero", func(t *testing.T) {
		if id.IsZero() {
			t.Error("a real ID is zero")
		}
		if !zero.IsZero() {
			t.Error("the zero ID is not zero")
		}
	})

	t.Run("Compare", func(t *testing.T) {
		if got := id.Compare(id); got != 0 {
			t.Errorf("id.Compare(id) = %v, want 0", got)
		}
		if got := id.Compare(zero); got != 1 {
			t.Errorf("id.Compare(zero) = %v, want 1", got)
		}
		if got := zero.Compare(id); got != -1 {
			t.Errorf("zero.Compare(id) = %v, want -1", got)
		}
	})
}

func TestParseIDRejectsInvalidInput(t *testing.T) {
	for _, s := range []string{"", "a", "aaaaaaaaaaaaaaa", "aaaaaaaaaaaaaaaaa", "aaaaaaaaaaaaaaa1", "aaaaaaaaaaaaaaa=",
		"aaaaaaaa\naaaaaaa", "aaaaaaaaaaaaaa\r\n", "äaaaaaaaaaaaaaa", strings.Repeat("x", 1000)} {
		id, err := ParseID(s)
		if err == nil {
			t.Errorf("ParseID(%q) = %v, want an error", s, id)
		} else if len(err.Error()) > 200 {
			t.Errorf("ParseID of %d bytes returned an error of %d bytes, want at most 200", len(s), len(err.Error()))
		}
	}
}

func FuzzParseID(f *testing.F) {
	f.Add("copdsqhgjnkjc4ra")
	f.Add("AAAAAAAAAAAAAAAA")
	f.Add("aaaaaaaa\n\naaaaaa")
	f.Fuzz(func(t *testing.T, s string) {
		id, err := ParseID(s)
		if err == nil && id.String() != strings.ToLower(s) {
			t.Errorf("ParseID(%q) = %s, which does not round-trip", s, id)
		}
	})
}

func TestControlAddr(t *testing.T) {
	mesh := [5]byte{1, 2, 3, 4, 5}
	id := ID{0xa0, 0xa1, 0xa2, 0xa3, 0xa4, 0xa5, 0xa6, 0xa7, 0xa8, 0xa9}
	if got, want := ControlAddr(mesh, id), netip.MustParseAddr("fd01:203:405:a0a1:a2a3:a4a5:a6a7:a8a9"); got != want {
		t.Errorf("got %s, want %s", got, want)
	}
	p := ControlPrefix(mesh)
	if p != netip.MustParsePrefix("fd01:203:405::/48") || !p.Contains(ControlAddr(mesh, id)) || !p.Addr().IsPrivate() {
		t.Errorf("ControlPrefix = %s, want the private fd01:203:405::/48, containing the control address", p)
	}
}

// TestKeyPublic checks against wg(8): echo QUFB… | wg pubkey.
func TestKeyPublic(t *testing.T) {
	priv := Key(bytes.Repeat([]byte("A"), 32))
	if got, want := priv.publicKey().String(), "ehpOcJvwhaxJSroEabmx7aCrH3ixaqu3n/7akGI+hSI="; got != want {
		t.Errorf("public key %s, want %s", got, want)
	}
	if priv.clamped() == priv || priv.clamped().publicKey() != priv.publicKey() {
		t.Error("clamping must change this private key, and not its public key")
	}
}

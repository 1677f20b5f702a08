package secret

import (
	"fmt"
	"slices"
	"testing"

	"weft/peer"
)

func TestMalformedKeyringsAreRefused(t *testing.T) {
	one, two := peer.ID{1}, peer.ID{2}
	k := Keyring{Number: 2, Current: New(), Former: []Secret{New()}, Members: []peer.ID{one, two}}
	plain, signed := k.Encode(), k.EncodeSigned()
	empty := Keyring{Evictions: []Eviction{{Host: one}}}
	malformed := map[string][]byte{
		"later version":               slices.Concat([]byte{99}, plain[1:]),
		"trailing byte":               append(slices.Clone(plain), 0),
		"signed, with trailing byte":  append(slices.Clone(signed), 0),
		"unsorted members":            Keyring{Number: 1, Current: New(), Members: []peer.ID{two, one}}.Encode(),
		"signed, with unsorted hosts": Keyring{Number: 1, Current: New(), Evicted: []peer.ID{two, one}}.EncodeSigned(),
		"oversized":                   Keyring{Number: 1, Current: New(), Members: make([]peer.ID, 60000)}.Encode(),
		"eviction without a rotation": empty.EncodeSigned(),
	}
	for end := range plain {
		malformed[fmt.Sprint("only ", end, " bytes")] = plain[:end]
	}
	for end := range signed {
		malformed[fmt.Sprint("only ", end, " signed bytes")] = signed[:end]
	}
	for name, b := range malformed {
		if _, err := ParseSignedKeyring(b); err == nil {
			t.Errorf("%s: accepted", name)
		}
	}
}

func TestFormerProofIsOfAReplacedSecret(t *testing.T) {
	identity := make([]byte, 32)
	first := Keyring{}.Replace(nil, nil)
	second := first.Replace(nil, nil)
	foreign := Keyring{}.Replace(nil, nil)
	for name, c := range map[string]struct {
		by   Keyring
		want bool
	}{"replaced": {first, true}, "current": {second, false}, "foreign": {foreign, false}} {
		if got := second.IsFormerProof(identity, c.by.Number, c.by.Proof(identity)); got != c.want {
			t.Errorf("a proof of the %s secret: %t, want %t", name, got, c.want)
		}
	}
}

func TestOnlyANewerTokenReplacesTheSecret(t *testing.T) {
	self := peer.ID{1}
	members := []peer.ID{self}
	first := Keyring{}.Replace(members, nil)
	second := first.Replace(members, nil)
	for name, token := range map[string]Keyring{"original": {}, "older": first, "same": second} {
		if got := second.WithToken(self, token, members); !got.Current.Equal(second.Current) || got.IsProvisional(self) {
			t.Errorf("the %s token has changed the keyring", name)
		}
	}

	// A secret that no member has confirmed must not be shared as a former one.
	mistaken, right := Keyring{Number: 3, Current: New()}, Keyring{Number: 4, Current: New()}
	got := second.WithToken(self, mistaken, members).WithToken(self, right, members)
	if !got.Current.Equal(right.Current) || got.Includes(mistaken) || !got.Includes(second) {
		t.Error("after two tokens, the keyring must have the last one's secret and the confirmed one, and no other")
	}
}

func TestEvictionIsUndoneOnlyIfNotFinal(t *testing.T) {
	author, err := peer.NewIdentity()
	if err != nil {
		t.Fatal(err)
	}
	evicted := peer.ID{1}
	members := []peer.ID{author.ID()}
	if _, err := (Keyring{}).Evict(author, members, members); err == nil {
		t.Error("a host has evicted itself")
	}
	k, err := Keyring{}.Evict(author, members, []peer.ID{evicted})
	if err != nil {
		t.Fatal(err)
	}
	for name, id := range map[string]peer.ID{"a final eviction": evicted, "no eviction": {2}} {
		if _, err := k.Undo(id); err == nil {
			t.Errorf("%s was undone", name)
		}
	}

	k.Evictions[0].Disputed = true
	if k, err = ParseSignedKeyring(k.EncodeSigned()); err == nil {
		k, err = k.Undo(evicted)
	}
	if err != nil || k.HasEvicted(evicted) || !k.IsMember(evicted) || len(k.Evictions) > 0 {
		t.Errorf("after undoing a disputed eviction: %v; evicted %v, members %v", err, k.Evicted, k.Members)
	}
}

package secret

import (
	"crypto/sha256"
	"reflect"
	"strings"
	"testing"

	"weft/dev/testenv"
)

func TestTokenRoundTrip(t *testing.T) {
	s := wireSecret(t)
	for _, eps := range [][]string{nil, {"192.0.2.1"}, {"host1.example.org:6783", "[2001:db8::1]:6783"}} {
		text := Token{Secret: s, Endpoints: eps}.Encode()
		for name, in := range map[string]string{
			"as is":      text,
			"upper case": strings.ToUpper(text),
			"broken":     "  " + text[:20] + "\r\n " + text[20:50] + "\t" + text[50:] + "\n",
		} {
			got, err := ParseToken(in)
			if err != nil || !got.Secret.Equal(s) || !reflect.DeepEqual(got.Endpoints, eps) {
				t.Errorf("%s: %q round-tripped to %q, %v", name, eps, got.Endpoints, err)
			}
		}

		// A single wrong character is detected at any position.
		for i := range text {
			c := byte('a')
			if text[i] == c {
				c = 'b'
			}
			if _, err := ParseToken(text[:i] + string(c) + text[i+1:]); err == nil {
				t.Errorf("a wrong character at %d of %d was not detected", i, len(text))
			}
		}
	}

	if (Token{}).Encode() != "" {
		t.Error("token without a secret")
	}

	many := make([]string, 40)
	for i := range many {
		many[i] = strings.Repeat("h", 1+i*10)
	}
	many[3] = "with space"
	got, err := ParseToken(Token{Secret: s, Endpoints: many}.Encode())
	if err != nil || len(got.Endpoints) != maxTokenEndpoints || got.Endpoints[3] != many[4] {
		t.Errorf("a long list round-tripped to %d endpoints, %v", len(got.Endpoints), err)
	}
}

// The token of a mesh with a rotated secret, and an invitation to that mesh, both round-trip.
func TestRotatedAndInvitationTokensRoundTrip(t *testing.T) {
	s := wireSecret(t)
	eps := []string{"192.0.2.1:6783"}
	k := Keyring{}.Replace(nil, nil)
	for _, want := range []Token{
		{Mesh: s.MeshID(), Secret: s, Number: 1, Current: k.Current, Endpoints: eps},
		{Mesh: s.MeshID(), Invitation: k.Current, Endpoints: eps},
	} {
		got, err := ParseToken(want.Encode())
		if err != nil {
			t.Fatalf("token with the number %d: ParseToken: %v", want.Number, err)
		}
		if got.Mesh != want.Mesh {
			t.Errorf("token with the number %d: Mesh = %v, want %v", want.Number, got.Mesh, want.Mesh)
		}
		if got.Number != want.Number {
			t.Errorf("token with the number %d: Number = %v, want %v", want.Number, got.Number, want.Number)
		}
		if !reflect.DeepEqual(got.Endpoints, eps) {
			t.Errorf("token with the number %d: Endpoints = %q, want %q", want.Number, got.Endpoints, eps)
		}
		if !got.Secret.Equal(want.Secret) {
			t.Errorf("token with the number %d: Secret has changed", want.Number)
		}
		if !got.Current.Equal(want.Current) {
			t.Errorf("token with the number %d: Current has changed", want.Number)
		}
		if !got.Invitation.Equal(want.Invitation) {
			t.Errorf("token with the number %d: Invitation has changed", want.Number)
		}
	}
}

func TestParseTokenErrors(t *testing.T) {
	s := wireSecret(t)
	good := Token{Secret: s, Endpoints: []string{"a:1"}}.Encode()
	// made changes the token's body and appends a valid checksum.
	made := func(f func(b []byte) []byte) string {
		b, err := idEncoding.DecodeString(strings.TrimPrefix(good, tokenPrefix))
		if err != nil {
			t.Fatal(err)
		}
		b = f(b[:len(b)-tokenChecksumLen])
		sum := sha256.Sum256(b)
		return tokenPrefix + idEncoding.EncodeToString(append(b, sum[:tokenChecksumLen]...))
	}

	for _, tt := range []struct{ name, in, want string }{
		{"empty", "", "not a join token"},
		{"host", "192.0.2.1:6783", "not a join token"},
		{"host named weft", "weft-host1", "not a join token"},
		{"host named weft1x", "weft1x-host1", "not a join token"},
		{"oversized", strings.Repeat("weft1-", 4000), "not a join token"},
		{"newer prefix", "weft2-abcdef", "newer weft"},
		{"newer format", made(func(b []byte) []byte { b[0] = 4; return b }), "newer weft"},
		{"older format", made(func(b []byte) []byte { b[0] = 0; return b }), "corrupt"},
		{"only the prefix", "weft1-", "corrupt"},
		{"half", good[:len(good)/2], "corrupt"},
		{"invalid characters", good[:10] + "!" + good[11:], "corrupt"},
		{"other mesh ID", made(func(b []byte) []byte { b[40]++; return b }), "corrupt"},
		{"no secret", made(func(b []byte) []byte { clear(b[1:33]); return b }), "corrupt"},
		{"more endpoints than there are", made(func(b []byte) []byte { b[43] = 2; return b }), "corrupt"},
		{"more endpoints than allowed", made(func(b []byte) []byte { b[43] = 255; return b }), "corrupt"},
		{"trailing bytes", made(func(b []byte) []byte { return append(b, 1) }), "corrupt"},
		{"control character", made(func(b []byte) []byte { b[45] = 7; return b }), "corrupt"},
	} {
		if _, err := ParseToken(tt.in); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: %v, want %q", tt.name, err, tt.want)
		}
	}
}

func FuzzParseToken(f *testing.F) {
	s := wireSecret(f)
	f.Add(Token{Secret: s}.Encode())
	f.Add(Token{Secret: s, Endpoints: []string{"192.0.2.1:6783", "host"}}.Encode())
	f.Add("weft2-abc")
	f.Fuzz(func(t *testing.T, in string) {
		tok, err := ParseToken(in)
		if err != nil {
			return
		}
		if text := strings.ToLower(strings.Join(strings.Fields(in), "")); tok.Encode() != text {
			t.Errorf("%q encodes to another token", text)
		}
	})
}

// FuzzTokenBody adds a valid checksum, so that it reaches the code that random input cannot.
func FuzzTokenBody(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	s := wireSecret(f)
	eps := []string{"192.0.2.1:6783", "host"}
	for _, t := range []Token{{Secret: s, Endpoints: eps}, {Secret: s, Number: 1, Current: s}, {Mesh: s.MeshID(), Invitation: s, Endpoints: eps}} {
		text, _ := strings.CutPrefix(t.Encode(), tokenPrefix)
		b, _ := idEncoding.DecodeString(text)
		fuzzer.Add(b[:len(b)-tokenChecksumLen])
	}

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		sum := sha256.Sum256(b)
		text := tokenPrefix + idEncoding.EncodeToString(append(b, sum[:tokenChecksumLen]...))
		if tok, err := ParseToken(text); err == nil && tok.Encode() != text {
			t.Errorf("%q encodes to another token", text)
		}
	})
}

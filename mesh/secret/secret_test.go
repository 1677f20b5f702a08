package secret

import (
	"bytes"
	"encoding"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"testing"

	"weft/peer"
)

// wireSecret returns a fixed secret whose bytes are easy to find in any output.
func wireSecret(t testing.TB) Secret {
	t.Helper()
	s, err := FromBytes([]byte("ABCDEFGHIJKLMNOPQRSTUVWXYZ-12345"))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// wireLeaks lists the forms in which the bytes of s could appear in text.
func wireLeaks(s Secret) []string {
	b := s.Bytes()
	dec := strings.Trim(fmt.Sprint(b[:6]), "[]")
	var gosyntax []string
	for _, c := range b[:6] {
		gosyntax = append(gosyntax, fmt.Sprintf("%#x", c))
	}
	return []string{
		string(b[:6]), hex.EncodeToString(b[:6]), strings.ToUpper(hex.EncodeToString(b[:6])), dec,
		strings.ReplaceAll(dec, " ", ","), strings.Join(gosyntax, ", "),
		base64.StdEncoding.EncodeToString(b)[:8], idEncoding.EncodeToString(b)[:8],
		Token{Secret: s}.Encode()[8:24],
	}
}

func TestSecretNeverPrints(t *testing.T) {
	s := wireSecret(t)
	tok := Token{Secret: s, Endpoints: []string{"192.0.2.1:6783"}}
	type exported struct {
		S  Secret
		T  Token
		PS *Secret
	}
	// fmt calls no methods on unexported fields.
	type unexported struct {
		s  Secret
		t  Token
		ps *Secret
		e  exported
	}
	e := exported{s, tok, &s}
	u := unexported{s, tok, &s, e}
	values := []any{s, &s, tok, &tok, e, &e, u, &u, []Secret{s}, []Token{tok}, map[string]Secret{"a": s},
		map[string]any{"a": tok}, struct{ error }{fmt.Errorf("x %v %s", s, tok)}}

	var out bytes.Buffer
	for _, v := range values {
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x", "%X", "%d", "% x", "%#x", "%c", "%U", "%o", "%b", "%t", "%T", "%20v", "%p"} {
			fmt.Fprintf(&out, verb+"\n", v)
		}
		fmt.Fprintln(&out, v)
		if b, err := json.Marshal(v); err == nil {
			out.Write(b)
		}
		fmt.Fprintln(&out, fmt.Errorf("wrap %v: %w", v, errors.New("cause")))
		for _, h := range []slog.Handler{slog.NewTextHandler(&out, nil), slog.NewJSONHandler(&out, nil)} {
			slog.New(h).With("with", v).Error("m", "v", v, slog.Group("g", "v", v))
		}
	}
	for _, leak := range wireLeaks(s) {
		if strings.Contains(out.String(), leak) {
			i := strings.Index(out.String(), leak)
			t.Errorf("the secret %q was printed in: %s", leak, out.String()[max(0, i-80):i+80])
		}
	}

	for _, v := range []interface {
		fmt.Stringer
		fmt.GoStringer
		encoding.TextMarshaler
	}{s, tok} {
		if got := v.String(); got != hidden {
			t.Errorf("%T: String() = %v, want %v", v, got, hidden)
		}
		if got := v.GoString(); got != hidden {
			t.Errorf("%T: GoString() = %v, want %v", v, got, hidden)
		}
		if b, err := v.MarshalText(); err != nil || string(b) != hidden {
			t.Errorf("%T: MarshalText() = %q, %v; want %q", v, b, err, hidden)
		}
		for _, verb := range []string{"%v", "%+v", "%#v", "%s", "%q", "%x"} {
			if got := fmt.Sprintf(verb, v); got != hidden {
				t.Errorf("%s of %T = %q, want %q", verb, v, got, hidden)
			}
		}
		if b, err := json.Marshal(v); err != nil || string(b) != `"(secret)"` {
			t.Errorf("JSON of %T is %s, %v", v, b, err)
		}
	}
}

func TestParseErrorsNeverQuoteTheSecret(t *testing.T) {
	s := wireSecret(t)
	good := Token{Secret: s}.Encode()
	for _, text := range []string{good[:len(good)-1], good + "a", "x" + good, strings.Replace(good, "weft1-", "weft2-", 1)} {
		_, err := ParseToken(text)
		if err == nil {
			t.Fatalf("a corrupt token was accepted")
		}
		for _, leak := range append(wireLeaks(s), good[6:20]) {
			if strings.Contains(err.Error(), leak) {
				t.Errorf("error quotes the token: %v", err)
			}
		}
	}

	const pw = "hunter2-hunter2-hunter2"
	if _, err := FromPassword("aaaabbbb", false); err == nil || strings.Contains(err.Error(), "aaaa") {
		t.Errorf("FromPassword = %v, want an error that does not quote the weak password", err)
	}
	if _, err := FromBytes([]byte(pw)); err == nil || strings.Contains(err.Error(), "hunter") {
		t.Errorf("FromBytes = %v, want an error that does not quote the short secret", err)
	}
}

func TestDerivedKeysDiffer(t *testing.T) {
	s, other := wireSecret(t), New()
	seen := map[string]string{}
	add := func(name string, b []byte) {
		t.Helper()
		if was, ok := seen[string(b[:10])]; ok {
			t.Errorf("the derived keys %s and %s are equal", name, was)
		}
		seen[string(b[:10])] = name
	}

	a, b := peer.Key{1}, peer.Key{2}
	for name, s := range map[string]Secret{"one": s, "other": other} {
		add(name, s.Bytes())
		id := s.MeshID()
		add(name+" mesh ID", id[:])
		psk := s.WireGuardPSK(a, b)
		add(name+" psk", psk[:])
		for epoch := range uint32(2) {
			join, adm := s.JoinKey(epoch), s.admissionKey(epoch)
			proof := s.Admission(epoch, a[:])
			add(fmt.Sprint(name, " join ", epoch), join[:])
			add(fmt.Sprint(name, " admission key ", epoch), adm[:])
			add(fmt.Sprint(name, " admission ", epoch), proof[:])
			add(fmt.Sprint(name, " gossip ", epoch), s.GossipKey(epoch))
		}
	}

	if s.WireGuardPSK(a, b) != s.WireGuardPSK(b, a) {
		t.Error("preshared key depends on the order")
	}
	if s.WireGuardPSK(a, b) == s.WireGuardPSK(a, peer.Key{3}) {
		t.Error("preshared key does not depend on the peer")
	}
	if a != (peer.Key{1}) || b != (peer.Key{2}) {
		t.Error("arguments were changed")
	}
}

func TestSecretZero(t *testing.T) {
	var s Secret

	t.Run("is zero", func(t *testing.T) {
		if !s.IsZero() {
			t.Error("IsZero() = false, want true")
		}
		if got := s.Bytes(); got != nil {
			t.Errorf("Bytes() = %v, want nil", got)
		}
	})

	t.Run("equals only itself", func(t *testing.T) {
		if !s.Equal(Secret{}) {
			t.Error("two zero secrets differ")
		}
		if s.Equal(wireSecret(t)) {
			t.Error("the zero secret equals a real one")
		}
		if wireSecret(t).Equal(s) {
			t.Error("a real secret equals the zero one")
		}
	})

	t.Run("derived key", func(t *testing.T) {
		if one, other := s.JoinKey(0), s.JoinKey(0); one == other {
			t.Error("the zero secret yields a predictable key")
		}
	})

	t.Run("printing", func(t *testing.T) {
		if got := fmt.Sprintf("%v %#v", s, s); got != hidden+" "+hidden {
			t.Errorf("the zero secret prints as %q, want %q twice", got, hidden)
		}
	})

	t.Run("zero bytes", func(t *testing.T) {
		if _, err := FromBytes(make([]byte, 32)); err == nil {
			t.Error("32 zero bytes were accepted as a secret")
		}
	})

	t.Run("bytes are copied", func(t *testing.T) {
		b := wireSecret(t).Bytes()
		s, _ := FromBytes(b)
		b[0]++
		s.Bytes()[1]++
		if !s.Equal(wireSecret(t)) {
			t.Error("the secret shares its bytes")
		}
	})
}

// Every release must derive these same keys. They were checked against another implementation of HKDF (Python's
// hmac).
func TestWireV1Keys(t *testing.T) {
	s := wireSecret(t)
	id, join, adm := s.MeshID(), s.JoinKey(1), s.admissionKey(1)
	psk, proof := s.WireGuardPSK(peer.Key{1}, peer.Key{2}), s.Admission(1, make([]byte, 32))
	for _, k := range []struct {
		name string
		got  []byte
		want string
	}{
		{"mesh ID", id[:], "8ea9674cdd23ce64e543"}, {"join key", join[:], "fa7e6529ac546289fed6"}, {"admission key", adm[:], "b2f84dbff72ed01b15b3"}, {"admission", proof[:], "b522d9d43528a857b837"},
		{"gossip key", s.GossipKey(1), "13942f740d4e3db0d2c6"}, {"preshared key", psk[:], "1a9251a1a8474f326a3f"},
	} {
		if got := hex.EncodeToString(k.got[:10]); got != k.want {
			t.Errorf("%s begins with %s, want %s", k.name, got, k.want)
		}
	}
}

package ipam

import (
	"bytes"
	"encoding/hex"
	"net/netip"
	"strings"
	"testing"

	"weft/dev/testenv"
	"weft/internal/prefixes"
)

func TestGrantWireFormat(t *testing.T) {
	// These bytes must not change, because other releases read them.
	for _, tc := range []struct{ grant, hex string }{
		{"10.32.0.0/12 v1 - A", "01040c0a200000" + "00000000000000000000" + "01000000000000000001" + "00000001"},
		{"10.40.0.0/13 v2 A B", "01040d0a280000" + "01000000000000000001" + "02000000000000000001" + "00000002"},
		{"fd00:1::/64 v65536 B C", "010640fd000001000000000000000000000000" + "02000000000000000001" + "03000000000000000001" + "00010000"},
	} {
		g := grant(t, tc.grant)
		b, err := g.AppendBinary(nil)
		if err != nil || hex.EncodeToString(b) != tc.hex {
			t.Errorf("%s: encoded as %x, %v; want %s", tc.grant, b, err, tc.hex)
		}
		back, err := ParseGrant(b)
		if err != nil || back != g {
			t.Errorf("%s: came back as %v, %v", tc.grant, back, err)
		}
	}
}

func TestParseGrantErrors(t *testing.T) {
	good, _ := grant(t, "10.40.0.0/13 v2 A B").AppendBinary(nil)
	at := func(i int, v byte) []byte {
		b := bytes.Clone(good)
		b[i] = v
		return b
	}

	for name, b := range map[string][]byte{
		"2 bytes are not its length":  good[:2],
		"form 2 is unknown":           at(0, 2),
		"31 bytes are not its length": at(1, 5), // nor is there an address family 5
		"30 bytes are not its length": good[:len(good)-1],
		"32 bytes are not its length": append(bytes.Clone(good), 0),
		"is not aligned":              at(6, 1),
		"no prefix":                   at(2, 33),
		"version 0":                   at(30, 0),
		"has version 1":               at(30, 1),
		"to its own giver":            at(17, 1),
		"to nobody":                   append(bytes.Clone(good[:17]), append(make([]byte, 10), good[27:]...)...),
	} {
		if g, err := ParseGrant(b); err == nil || !strings.Contains(err.Error(), name) {
			t.Errorf("ParseGrant = %[2]v, %[3]v; want an error with %[1]q", name, g, err)
		}
	}

	mapped := Grant{Prefix: netip.PrefixFrom(netip.MustParseAddr("::ffff:10.0.0.0"), 104), To: host(1), Version: 1}
	if _, err := mapped.AppendBinary(nil); err == nil {
		t.Error("a grant of IPv4-mapped space was encoded")
	}
}

// A host can neither grant nor accept on behalf of another.
func TestGrantAuthorship(t *testing.T) {
	seed, gift := grant(t, "10.32.0.0/12 v1 - A"), grant(t, "10.40.0.0/13 v2 A B")
	for _, tc := range []struct {
		f    Fact
		good bool
	}{
		{Fact{Kind: FactGrant, Grant: seed, By: host(1)}, true},
		{Fact{Kind: FactGrant, Grant: seed, By: host(2)}, false},
		{Fact{Kind: FactGrant, Grant: gift, By: host(1)}, true},
		{Fact{Kind: FactGrant, Grant: gift, By: host(2)}, false},
		{Fact{Kind: FactAccept, Grant: gift, By: host(2)}, true},
		{Fact{Kind: FactAccept, Grant: gift, By: host(1)}, false},
		{Fact{Kind: FactAccept, Grant: gift, By: host(3)}, false},
		{Fact{Kind: FactGrant, Grant: seed}, false},
		{Fact{Kind: FactGrant, By: host(1)}, false},
	} {
		if err := tc.f.check(); (err == nil) != tc.good {
			t.Errorf("check of %v by %v = %v, want valid: %v", tc.f.Grant, letter(tc.f.By), err, tc.good)
		}
	}
}

func TestOwnerText(t *testing.T) {
	if s := (HostID{}).String(); s != "aaaaaaaaaaaaaaaa" {
		t.Errorf("the zero HostID prints as %q, want aaaaaaaaaaaaaaaa", s)
	}
	if s := host(1).String(); len(s) != 16 || s != strings.ToLower(s) {
		t.Errorf("a HostID prints as %q, want 16 lowercase characters", s)
	}
}

func FuzzParseGrant(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	for _, s := range []string{"10.32.0.0/12 v1 - A", "10.40.0.0/13 v2 A B", "fd00:1::/64 v65536 B C", "0.0.0.0/0 v1 - A"} {
		b, _ := grant(f, s).AppendBinary(nil)
		fuzzer.Add(b)
	}

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		g, err := ParseGrant(b)
		if err != nil {
			return
		}
		back, err := g.AppendBinary(nil)
		if err != nil || !bytes.Equal(b, back) {
			t.Fatalf("%x parsed as %v, which encodes as %x, %v", b, g, back, err)
		}

		r, _ := NewRing(g.Prefix, nil, []Grant{g})
		if owner := r.Owner(prefixes.Last(g.Prefix)); g.From.IsZero() && owner != g.To {
			t.Fatalf("%v gave the last address to %v", g, owner)
		}
	})
}

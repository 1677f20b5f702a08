package mesh

import (
	"bytes"
	"math"
	"net/netip"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"weft/mesh/secret"
	"weft/mesh/wire"
	"weft/peer"
)

func wireRecord() Record {
	return Record{
		BootNonce: 0xfedcba9876543210,
		Epoch:     7,
		Serial:    3,
		ProtoMin:  1,
		ProtoMax:  2,
		Nickname:  "host1.example",
		Endpoints: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6783"), netip.MustParseAddrPort("[2001:db8::1]:6783")},
		Ext:       []wire.TLV{{Type: 200, Value: []byte("later")}, {Type: 201, Value: []byte{}}},
	}
}

func wireSigned(t testing.TB, id *peer.Identity, r Record) []byte {
	t.Helper()
	b, err := SignRecord(id, wireSecret(t), r)
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestRecordRoundTrip(t *testing.T) {
	meshSecret := wireSecret(t)
	id := newIdentity(t)
	raw := wireSigned(t, id, wireRecord())
	got, err := VerifyRecord(raw, meshSecret)
	if err != nil {
		t.Fatal(err)
	}
	want := wireRecord()
	want.Identity, want.WireGuard, want.Join = id.Public(), id.WireGuardPublic(), id.JoinPublic()
	want.Admission = meshSecret.Admission(0, id.Public())
	want.Ext = append(want.Ext, wire.TLV{Type: extKeyProof, Value: id.KeyProof()})
	if !reflect.DeepEqual(got, want) {
		t.Errorf("record round-tripped to %+v, want %+v", got, want)
	}
	if got.ID() != id.ID() || got.Name() != id.ID().String()+"/fedcba9876543210" {
		t.Errorf("the record has ID %v and name %q, want its identity and boot nonce", got.ID(), got.Name())
	}
	if parsed, err := ParseRecord(raw); err != nil || !reflect.DeepEqual(parsed, got) {
		t.Errorf("ParseRecord = %+v, %v; want %+v", parsed, err, got)
	}

	if _, err := VerifyRecord(raw, secret.New()); err == nil || !strings.Contains(err.Error(), "admission") {
		t.Errorf("record of another mesh: %v", err)
	}
	if _, err := VerifyRecord(raw, secret.Secret{}); err == nil {
		t.Error("record verified without a secret")
	}

	for i := range raw {
		bad := bytes.Clone(raw)
		bad[i] ^= 1
		if _, err := VerifyRecord(bad, meshSecret); err == nil {
			t.Errorf("a change to byte %d of %d was not detected", i, len(raw))
		}
		if _, err := ParseRecord(raw[:i]); err == nil {
			t.Errorf("truncation to %d of %d bytes was not detected", i, len(raw))
		}
	}

	raw[30]++
	if !slices.Equal(got.Identity, id.Public()) {
		t.Error("the record shares the bytes that it was parsed from")
	}
}

// A member that has the secret but not an identity's key cannot forge a record for that identity.
func TestForgedRecordIsRejected(t *testing.T) {
	victim, attacker := newIdentity(t), newIdentity(t)
	r, _ := ParseRecord(wireSigned(t, victim, wireRecord()))
	r.WireGuard = attacker.WireGuardPublic()
	if _, err := VerifyRecord(sealed(t, attacker, r), wireSecret(t)); err == nil || !strings.Contains(err.Error(), "signature") {
		t.Errorf("VerifyRecord of a forged record returned %v, want a signature error", err)
	}
}

// A member cannot prove possession of another host's WireGuard key. Records from earlier builds carry no proof.
func TestRecordProvesItsKey(t *testing.T) {
	meshSecret, id, victim := wireSecret(t), newIdentity(t), newIdentity(t)
	own, err := VerifyRecord(wireSigned(t, id, wireRecord()), meshSecret)
	if err != nil || !own.ProvesKey() {
		t.Fatalf("own record: proof %v, %v", own.ProvesKey(), err)
	}

	again, err := ParseRecord(wireSigned(t, id, own))
	if err != nil || !reflect.DeepEqual(again, own) {
		t.Errorf("the record signed again = %+v, %v; want it unchanged", again, err)
	}

	proof := func(b []byte) []wire.TLV { return []wire.TLV{{Type: extKeyProof, Value: b}} }
	for _, tt := range []struct {
		name   string
		key    peer.Key
		ext    []wire.TLV
		taken  bool
		proven bool
	}{
		{"own", id.WireGuardPublic(), proof(id.KeyProof()), true, true},
		{"another's key", victim.WireGuardPublic(), proof(id.KeyProof()), false, false},
		{"another's key and proof", victim.WireGuardPublic(), proof(victim.KeyProof()), false, false},
		{"own key, another's proof", id.WireGuardPublic(), proof(victim.KeyProof()), false, false},
		{"an empty proof", id.WireGuardPublic(), proof(nil), false, false},
		{"a short proof", id.WireGuardPublic(), proof(id.KeyProof()[:63]), false, false},
		{"a bad one and a good one", id.WireGuardPublic(), append(proof(nil), proof(id.KeyProof())...), false, false},
		{"none", id.WireGuardPublic(), nil, true, false},
		{"none, another's key", victim.WireGuardPublic(), nil, true, false},
	} {
		r := wireRecord()
		r.Identity, r.Join, r.Admission = id.Public(), id.JoinPublic(), meshSecret.Admission(0, id.Public())
		r.WireGuard, r.Ext = tt.key, tt.ext
		got, err := VerifyRecord(sealed(t, id, r), meshSecret)
		if (err == nil) != tt.taken || got.ProvesKey() != tt.proven || (err != nil && !strings.Contains(err.Error(), "WireGuard key")) {
			t.Errorf("%s: ProvesKey = %v, %v; want proven: %v, accepted: %v",
				tt.name, got.ProvesKey(), err, tt.proven, tt.taken)
		}
	}
}

// sealed signs the record r with the identity, without validating it.
func sealed(t testing.TB, id *peer.Identity, r Record) []byte {
	t.Helper()
	b, err := r.encode()
	if err != nil {
		t.Fatal(err)
	}
	return append(b, id.Sign(append([]byte(recordDomain), b...))...)
}

func TestInvalidRecordIsRejected(t *testing.T) {
	meshSecret := wireSecret(t)
	id := newIdentity(t)
	control := peer.ControlAddr(meshSecret.MeshID().Control(), id.ID())
	endpoint := func(text string) func(*Record) {
		return func(r *Record) { r.Endpoints = []netip.AddrPort{netip.MustParseAddrPort(text)} }
	}
	nickname := func(text string) func(*Record) { return func(r *Record) { r.Nickname = text } }
	for _, tt := range []struct {
		name, want string
		change     func(*Record)
	}{
		{"loopback", "127.0.0.1:6783 is not", endpoint("127.0.0.1:6783")},
		{"loopback, IPv6", "not a routable", endpoint("[::1]:6783")},
		{"unspecified", "not a routable", endpoint("0.0.0.0:6783")},
		{"unspecified, IPv6", "not a routable", endpoint("[::]:6783")},
		{"multicast", "not a routable", endpoint("239.1.1.1:6783")},
		{"broadcast", "not a routable", endpoint("255.255.255.255:6783")},
		{"link-local", "not a routable", endpoint("169.254.53.1:6783")},
		{"zone", "has a zone", endpoint("[2001:db8::1%eth0]:6783")},
		{"IPv4 in IPv6", "IPv4 in IPv6", endpoint("[::ffff:192.0.2.1]:6783")},
		{"port 0", "no port", endpoint("192.0.2.1:0")},
		{"no address", "no address", func(r *Record) { r.Endpoints = make([]netip.AddrPort, 1) }},
		{"in the mesh", "inside the mesh", endpoint(netip.AddrPortFrom(control, 6783).String())},
		{"too many", "7 endpoints", func(r *Record) { r.Endpoints = make([]netip.AddrPort, 7) }},
		{"long nickname", "33 bytes", nickname(strings.Repeat("x", 33))},
		{"space", "spaces", nickname("a b")},
		{"no-break space", "spaces", nickname("a\u00a0b")},
		{"escape", "unprintable", nickname("a\x1b[31mb")},
		{"newline", "spaces", nickname("a\n")},
		{"right to left override", "unprintable", nickname("a\u202eb")},
		{"not UTF-8", "unprintable", nickname("a\xffb")},
		{"replacement character", "unprintable", nickname("a\ufffdb")},
		{"protocol range reversed", "2 to 1", func(r *Record) { r.ProtoMin, r.ProtoMax = 2, 1 }},
		{"no protocol", "0 to 0", func(r *Record) { r.ProtoMin, r.ProtoMax = 0, 0 }},
		{"long extension", "more than 255", func(r *Record) { r.Ext = []wire.TLV{{Value: make([]byte, 256)}} }},
		{"many extensions", "are too long", func(r *Record) { r.Ext = slices.Repeat(r.Ext, 100) }},
		{"above 464 bytes", "more than 464", func(r *Record) { r.Ext = []wire.TLV{{Value: make([]byte, 255)}} }},
	} {
		r := wireRecord()
		tt.change(&r)
		if _, err := SignRecord(id, meshSecret, r); err == nil || !strings.Contains(err.Error(), tt.want) {
			t.Errorf("%s: SignRecord gives %v, want %q", tt.name, err, tt.want)
		}

		// The wire format cannot express these endpoints.
		if tt.name == "zone" || tt.name == "IPv4 in IPv6" {
			continue
		}
		// A malicious peer can sign the record that SignRecord refuses.
		r.Identity, r.WireGuard, r.Join = id.Public(), id.WireGuardPublic(), id.JoinPublic()
		r.Admission = meshSecret.Admission(0, r.Identity)
		if _, err := r.encode(); err == nil {
			if _, err := VerifyRecord(sealed(t, id, r), meshSecret); err == nil {
				t.Errorf("%s: VerifyRecord accepts it", tt.name)
			}
		}
	}

	if _, err := SignRecord(id, secret.Secret{}, wireRecord()); err == nil {
		t.Error("signed without a secret")
	}
}

func TestLargestRecordFits(t *testing.T) {
	rec := wireRecord()
	rec.Nickname, rec.Endpoints = strings.Repeat("n", 32), nil
	o := Options{
		Port:             DefaultPort,
		DeviceGeneration: func() uint64 { return math.MaxUint64 },
		Ephemeral:        time.Hour,
		Features:         math.MaxUint64,
		Release:          strings.Repeat("v", 100),
	}
	rec.Ext = append(o.extensions(), wire.TLV{Type: extLeft}, wire.TLV{Type: extSecretProof, Value: make([]byte, len(rec.Admission))})
	for range maxEndpoints {
		rec.Endpoints = append(rec.Endpoints, netip.MustParseAddrPort("[2001:db8:1111:2222:3333:4444:5555:6666]:65535"))
	}

	b := wireSigned(t, newIdentity(t), rec)
	if len(b) > maxRecord || maxRecord > memberlist.MetaMaxSize {
		t.Errorf("full record has %d bytes of %d, memberlist takes %d", len(b), maxRecord, memberlist.MetaMaxSize)
	}
	if parsed, err := ParseRecord(b); err != nil || parsed.Release() != "" {
		t.Errorf("a full record has the release %q: %v", parsed.Release(), err)
	} else if parsed.features() != math.MaxUint64 || len(parsed.Endpoints) != maxEndpoints {
		t.Errorf("a full record has the features %#x and the endpoints %v, want all", parsed.features(), parsed.Endpoints)
	}
	if _, err := (hello{Record: b, Genesis: make([]byte, maxRecord), Observed: rec.Endpoints[0]}).encode(); err != nil {
		t.Error(err)
	}
	if maxRecord > maxPayload {
		t.Errorf("a record may have %d bytes, an entry %d", maxRecord, maxPayload)
	}
}

func TestCleanNickname(t *testing.T) {
	for in, want := range map[string]string{
		"":                            "",
		"host1":                       "host1",
		"a b\tc":                      "a-b-c",
		"\x1b[0m":                     "-[0m",
		"\xff\xfe":                    "--",
		"zürich":                      "zürich",
		strings.Repeat("ü", 17):       strings.Repeat("ü", 16),
		"a" + strings.Repeat("ü", 17): "a" + strings.Repeat("ü", 15),
	} {
		got := cleanNickname(in)
		if got != want || checkNickname(got) != nil {
			t.Errorf("cleanNickname(%q) = %q, want %q", in, got, want)
		}
	}
}

func FuzzParseRecord(f *testing.F) {
	s := wireSecret(f)
	f.Add(wireSigned(f, newIdentity(f), wireRecord()))
	f.Add(wireSigned(f, newIdentity(f), Record{ProtoMin: 1, ProtoMax: 1}))

	f.Fuzz(func(t *testing.T, in []byte) {
		r, err := ParseRecord(in)
		_, verr := VerifyRecord(in, s)
		if err != nil {
			if verr == nil {
				t.Error("verified what does not parse")
			}
			return
		}
		_, _ = r.ID(), r.Name()
		out, err := r.encode()
		if err != nil || string(out) != string(in[:len(in)-64]) {
			t.Errorf("%x is encoded to %x, %v", in, out, err)
		}
	})
}

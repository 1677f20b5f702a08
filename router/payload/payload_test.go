package payload

import (
	"bytes"
	"errors"
	"net/netip"
	"strings"
	"testing"

	"weft/dev/oplogtest"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

func TestNameRoundTrip(t *testing.T) {
	for _, k := range []NameKey{
		{Name: "web.weft.local.", Addr: netip.MustParseAddr("10.32.0.1"), Container: "eebd81120ee4"},
		{Name: "x.", Addr: netip.MustParseAddr("fd00::1")},
		{Name: "web.weft.local.", Container: "eebd81120ee4", Type: TypeSRV, Port: 8080, Data: "web.weft.local."},
		{Name: "web.weft.local.", Container: "eebd81120ee4", Type: TypeTXT, Data: "version=1"},
		{Name: "www.weft.local.", Type: TypeCNAME, Data: "web.weft.local."},
		{Container: "eebd81120ee4", Type: TypeUnhealthy},
		Unnamed(2),
		Subnet("eebd81120ee4", netip.MustParsePrefix("10.32.8.1/24")),
		{Name: strings.Repeat("a", 255), Container: strings.Repeat("c", 255), Type: TypeTXT, Data: strings.Repeat("d", 255)},
		{Name: strings.Repeat("a", 255), Addr: netip.MustParseAddr("10.0.0.0"), Container: strings.Repeat("c", 255)},
	} {
		b, err := EncodeName(Set, k)
		if err != nil {
			t.Fatal(err)
		}
		o, got, err := ParseName(b)
		if err != nil || o != Set || got != k {
			t.Errorf("%v came back as %v %v %v", k, o, got, err)
		}
	}

	if _, err := EncodeName(Set, NameKey{Name: strings.Repeat("a", 256), Addr: netip.MustParseAddr("10.0.0.1")}); err == nil {
		t.Error("a name too long to encode was encoded")
	}

	for _, k := range []NameKey{
		{Type: TypeSubnet, Container: "c"}, {Type: TypeSubnet, Container: "c", Data: "10.32.8.1"}, {Type: TypeSubnet, Container: "c", Data: "10.32.8.1/024"},
		{Type: TypeSubnet, Container: "c", Data: "10.32.8.1/24", Name: "web."}, {Type: TypeUnhealthy, Container: "c", Name: "web."}, {Type: TypeTXT}, {Type: TypeSRV, Name: "web.", Data: "web."},
	} {
		b, err := EncodeName(Set, k)
		if err != nil {
			t.Fatal(err)
		}
		if _, _, err := ParseName(b); !errors.Is(err, ErrMalformed) {
			t.Errorf("ParseName of %+v = %v, want ErrMalformed", k, err)
		}
	}

	if _, _, err := ParseName([]byte{2, 1, 0, 99}); !errors.Is(err, ErrNewer) {
		t.Errorf("a type from the future: %v", err)
	}
	if _, _, err := ParseName([]byte{3, 1, 4}); !errors.Is(err, ErrNewer) {
		t.Errorf("a newer version gives %v", err)
	}
}

func TestGrantsRequireTheDonorsSignature(t *testing.T) {
	meshSecret := secret.New()
	a, b, c := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	A, B, C := ipam.HostID(a.ID.ID()), ipam.HostID(b.ID.ID()), ipam.HostID(c.ID.ID())
	half := netip.MustParsePrefix("10.40.0.0/13")
	ab := ipam.Grant{Prefix: half, From: A, To: B, Version: 2}
	good := a.Grant(t, ab)
	carried := func(key []byte, e oplog.Entry) []byte { return EncodeCarried(key, e) }

	// B claims that A made the grant.
	forged := b.Grant(t, ab)
	cases := []struct {
		what    string
		author  peer.ID
		payload []byte
		ok      bool
	}{
		{"the giver's own", a.ID.ID(), good.Payload, true},
		{"the taker's proof", b.ID.ID(), carried(a.ID.Public(), good), true},
		{"a grant in another's name", b.ID.ID(), forged.Payload, false},
		{"a proof that the taker signed", b.ID.ID(), carried(b.ID.Public(), forged), false},
		{"a proof with the wrong key", b.ID.ID(), carried(c.ID.Public(), good), false},
		{"another's proof", c.ID.ID(), carried(a.ID.Public(), good), false},
		{"a proof in a proof", b.ID.ID(), carried(b.ID.Public(), b.Entry(t, oplog.KindIPAM, carried(a.ID.Public(), good))), false},
		{"a seed to oneself", c.ID.ID(), c.Grant(t, ipam.Seed(netip.MustParsePrefix("10.32.0.0/12"), C)).Payload, true},
		{"a seed to another", c.ID.ID(), c.Grant(t, ipam.Seed(netip.MustParsePrefix("10.32.0.0/12"), A)).Payload, false},
		{"nothing", a.ID.ID(), nil, false},
	}
	for _, tc := range cases {
		if _, err := ParseGrant(tc.author, tc.payload, meshSecret.MeshID()); (err == nil) != tc.ok {
			t.Errorf("%s: ParseGrant = %v, want valid = %v", tc.what, err, tc.ok)
		}
	}

	if _, err := ParseGrant(b.ID.ID(), carried(a.ID.Public(), good), secret.New().MeshID()); err == nil {
		t.Error("a proof of another mesh was taken")
	}
}

// Only the bootstrap host's seed counts. A member that seeds the ring for itself owns nothing.
func TestFoldAcceptsOnlyBootstrapHostsSeed(t *testing.T) {
	meshSecret := secret.New()
	creator, liar := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	whole := netip.MustParsePrefix("10.32.0.0/12")
	st := &mesh.State{
		Self:    creator.ID.ID(),
		Genesis: mesh.Genesis{Creator: creator.ID.ID(), Nonce: 7, Range: whole, Subnet: whole},
		Logs: map[peer.ID][]oplog.Entry{
			creator.ID.ID(): {creator.Grant(t, ipam.Seed(whole, ipam.HostID(creator.ID.ID())))},
			liar.ID.ID():    {liar.Grant(t, ipam.Seed(whole, ipam.HostID(liar.ID.ID())))},
		},
	}
	cache := new(Cache)

	// The second round reads from the cache.
	for range 2 {
		f := Fold(st, meshSecret.MeshID(), cache)
		cfg := ipam.LedgerConfig{Self: ipam.HostID(liar.ID.ID()), Creator: ipam.HostID(creator.ID.ID()), Range: whole}
		l := ipam.NewLedger(cfg, f.Facts)
		if got := l.Ring().Owned(ipam.HostID(creator.ID.ID())); len(got) != 1 || got[0] != whole || len(l.Conflicts()) > 0 {
			t.Errorf("the founder owns %v, conflicts %v", got, l.Conflicts())
		}
		if f.Bad != 1 {
			t.Errorf("%d bad entries, want the liar's seed", f.Bad)
		}
	}

	delete(st.Logs, liar.ID.ID())
	Fold(st, meshSecret.MeshID(), cache)
	if len(cache.byEntry) != 1 {
		t.Errorf("the cache keeps %d grants of 1", len(cache.byEntry))
	}
}

func TestFoldClaimsAndDeparture(t *testing.T) {
	meshSecret := secret.New()
	a, b := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	claim := netip.MustParsePrefix("172.30.5.1/24")
	st := &mesh.State{
		Self: a.ID.ID(),
		Logs: map[peer.ID][]oplog.Entry{
			b.ID.ID(): {b.Entry(t, oplog.KindClaim, EncodeClaim(Set, claim))},
		},
	}

	f := Fold(st, meshSecret.MeshID(), new(Cache))
	if len(f.Claims) != 1 || f.Claims[0].Addr != claim || f.Claims[0].Host != b.ID.ID() {
		t.Errorf("Claims = %v, want only b's claim of %v", f.Claims, claim)
	}

	st.Logs[b.ID.ID()] = append(st.Logs[b.ID.ID()], b.Entry(t, oplog.KindDepart, nil))
	f = Fold(st, meshSecret.MeshID(), new(Cache))
	if len(f.Claims) != 0 || !f.Gone[b.ID.ID()] {
		t.Errorf("a departed host still claims %v", f.Claims)
	}
}

func TestFactEncodings(t *testing.T) {
	meshSecret := secret.New()
	author := oplogtest.New(t, meshSecret)
	self := ipam.HostID(author.ID.ID())

	stand, err := EncodeFact(ipam.Fact{By: self, Kind: ipam.FactCandidacy, Serial: 1})
	if err != nil {
		t.Fatal(err)
	}

	t.Run("own fact", func(t *testing.T) {
		src, err := ParseFact(author.ID.ID(), author.Entry(t, oplog.KindIPAM, stand), meshSecret.MeshID())
		if err != nil {
			t.Fatalf("ParseFact: %v", err)
		}
		if src.Fact.Kind != ipam.FactCandidacy {
			t.Errorf("Kind = %v, want %v", src.Fact.Kind, ipam.FactCandidacy)
		}
		if src.Fact.By != self {
			t.Errorf("By = %v, want %v", src.Fact.By, self)
		}
	})

	// Grants have their own encoding. In this one, a grant could arrive without a proof.
	t.Run("grant encoded as a fact", func(t *testing.T) {
		g := ipam.Fact{By: self, Kind: ipam.FactAccept, Grant: ipam.Grant{Prefix: netip.MustParsePrefix("10.40.0.0/13"), From: ipam.HostID{1}, To: self, Version: 2}}
		b, err := EncodeFact(g)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := ParseFact(author.ID.ID(), author.Entry(t, oplog.KindIPAM, b), meshSecret.MeshID()); err == nil {
			t.Error("a grant was accepted without its giver's entry")
		}
	})

	kept := EncodeKept(author.ID.Public(), author.Entry(t, oplog.KindIPAM, stand))
	t.Run("kept copy", func(t *testing.T) {
		src, err := ParseFact(peer.ID{9}, oplog.Entry{Payload: kept}, meshSecret.MeshID())
		if err != nil {
			t.Fatalf("ParseFact: %v", err)
		}
		if src.Fact.By != self {
			t.Errorf("By = %v, want %v", src.Fact.By, self)
		}
		if src.Key == nil {
			t.Error("the copy lacks its author's key")
		}
	})

	t.Run("copy of a copy", func(t *testing.T) {
		twice := EncodeKept(author.ID.Public(), author.Entry(t, oplog.KindIPAM, kept))
		if _, err := ParseFact(peer.ID{9}, oplog.Entry{Payload: twice}, meshSecret.MeshID()); err == nil {
			t.Error("a copy of a copy was taken")
		}
	})
}

func FuzzParseName(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	b, _ := EncodeName(Set, NameKey{Name: "web.weft.local.", Type: TypeSRV, Port: 80, Data: "a.", Container: "c"})
	fuzzer.Add(b)
	b, _ = EncodeName(Set, NameKey{Name: "web.weft.local.", Addr: netip.MustParseAddr("10.32.0.1"), Container: "c"})
	fuzzer.Add(b)

	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		o, k, err := ParseName(b)
		if err != nil {
			return
		}
		again, err := EncodeName(o, k)
		if err != nil || !bytes.Equal(again, b) {
			t.Errorf("%x parsed and encoded is %x (%v)", b, again, err)
		}
	})
}

func FuzzParseClaim(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add(EncodeClaim(Delete, netip.MustParsePrefix("172.30.5.1/24")))
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		if o, p, err := ParseClaim(b); err == nil && !bytes.Equal(EncodeClaim(o, p), b) {
			t.Errorf("%x parsed and encoded is %x", b, EncodeClaim(o, p))
		}
	})
}

func FuzzParseGrant(f *testing.F) {
	meshSecret := secret.New()
	a, b := oplogtest.New(f, meshSecret), oplogtest.New(f, meshSecret)
	e := a.Grant(f, ipam.Grant{Prefix: netip.MustParsePrefix("10.40.0.0/13"), From: ipam.HostID(a.ID.ID()), To: ipam.HostID(b.ID.ID()), Version: 2})
	f.Add(e.Payload)
	f.Add(EncodeCarried(a.ID.Public(), e))

	f.Fuzz(func(t *testing.T, p []byte) {
		g, err := ParseGrant(b.ID.ID(), p, meshSecret.MeshID())
		if err == nil && g.From != (ipam.HostID{}) && g.From != ipam.HostID(b.ID.ID()) && g.From != ipam.HostID(a.ID.ID()) {
			t.Errorf("a grant by %v, who signed nothing", g.From)
		}
	})
}

func FuzzParsePrefix(f *testing.F) {
	fuzzer := testenv.FuzzWire(f)
	fuzzer.Add(EncodePrefix(netip.MustParsePrefix("10.32.0.0/12")))
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		if p, err := ParsePrefix(b); err == nil && !bytes.Equal(EncodePrefix(p), b) {
			t.Errorf("%x came back different", b)
		}
	})
}

func FuzzParsePrefixes(f *testing.F) {
	const limit = 2
	fuzzer := testenv.FuzzWire(f)
	for count := range limit + 2 {
		fuzzer.Add(bytes.Repeat(EncodePrefix(netip.MustParsePrefix("10.32.0.0/12")), count))
	}
	fuzzer.Fuzz(func(t *testing.T, b []byte) {
		ps, err := ParsePrefixes(b, limit)
		var again []byte
		for _, p := range ps {
			again = append(again, EncodePrefix(p)...)
		}
		if err == nil && (len(ps) == 0 || len(ps) > limit || !bytes.Equal(again, b)) {
			t.Errorf("%x is parsed as %v", b, ps)
		}
	})
}

func FuzzParseFact(f *testing.F) {
	meshSecret := secret.New()
	a := oplogtest.New(f, meshSecret)
	stand, _ := EncodeFact(ipam.Fact{By: ipam.HostID(a.ID.ID()), Kind: ipam.FactCandidacy, Serial: 1})
	f.Add(stand)
	f.Add(EncodeKept(a.ID.Public(), a.Entry(f, oplog.KindIPAM, stand)))

	f.Fuzz(func(t *testing.T, b []byte) {
		src, err := ParseFact(peer.ID{9}, oplog.Entry{Author: peer.ID{9}, Payload: b}, meshSecret.MeshID())
		if by := peer.ID(src.Fact.By); err == nil && by != a.ID.ID() && by != (peer.ID{9}) {
			t.Errorf("a fact by %v, who signed nothing", by)
		}
	})
}

func FuzzParseGift(f *testing.F) {
	a := oplogtest.New(f, secret.New())
	f.Add(Gift{Grants: []oplog.Entry{a.Entry(f, oplog.KindIPAM, []byte("x"))}, Proofs: [][]byte{{1, 2}}}.Encode())
	f.Fuzz(func(t *testing.T, b []byte) {
		if g, err := ParseGift(b); err == nil && string(g.Encode()) != string(b) {
			t.Errorf("%x came back different", b)
		}
	})
}

package payload

import (
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"

	"weft/dev/oplogtest"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
)

// codec is one value of an entry kind, with the kind's encoder and parser.
type codec struct {
	encode func(Op) ([]byte, error)
	parse  func([]byte) (op Op, same bool, err error)
}

func codecOf[T comparable](want T, encode func(Op, T) ([]byte, error), parse func([]byte) (Op, T, error)) codec {
	return codec{
		func(op Op) ([]byte, error) { return encode(op, want) },
		func(b []byte) (Op, bool, error) {
			op, got, err := parse(b)
			return op, got == want, err
		},
	}
}

func nameCodec(k NameKey) codec { return codecOf(k, EncodeName, ParseName) }

var (
	someAddr   = netip.MustParseAddr("10.32.1.5")
	someHost   = netip.MustParsePrefix("10.32.1.5/24")
	someSubnet = someHost.Masked()
	someRange  = netip.MustParsePrefix("10.32.1.128/25")
)

// Every kind of value survives the wire. Its parser refuses a payload that is cut off, too long or has an unknown
// operation, and tells a later release's payload from a malformed one.
func TestEveryKindRefusesDamagedPayloads(t *testing.T) {
	encodeClaim := func(op Op, p netip.Prefix) ([]byte, error) { return EncodeClaim(op, p), nil }
	for name, c := range map[string]codec{
		"A":          nameCodec(NameKey{Name: "a.", Addr: someAddr, Container: "c"}),
		"AAAA":       nameCodec(NameKey{Name: "a.", Addr: netip.MustParseAddr("fd00::1")}),
		"SRV":        nameCodec(NameKey{Name: "a.", Type: TypeSRV, Port: 80, Data: "b."}),
		"project":    nameCodec(ProjectName("shop", "a.")),
		"unhealthy":  nameCodec(Unhealthy("c")),
		"subnet":     nameCodec(Subnet("c", someHost)),
		"in use":     nameCodec(InUse(someSubnet)),
		"stopped":    nameCodec(Stopped("c", "a.", someHost, false)),
		"completed":  nameCodec(Stopped("c", "a.", someHost, true)),
		"unnamed":    nameCodec(Unnamed(1)),
		"multicast":  nameCodec(Membership{someSubnet, EveryGroup}.Name()),
		"broadcast":  nameCodec(Membership{someSubnet, Broadcast}.Name()),
		"claim":      codecOf(someHost, encodeClaim, ParseClaim),
		"home":       codecOf(Home{Service: "shop/db", Networks: "shop", Since: 5}, EncodeHome, ParseHome),
		"copy":       codecOf(Copy{"shop/db", "c", "primary"}, EncodeCopy, ParseCopy),
		"holder":     codecOf(Holder{someAddr, HolderID("c"), strings.Repeat("p", MaxPodUID)}, EncodeHolder, ParseHolder),
		"dual stack": codecOf(DualStack{someSubnet, false}, EncodeDualStack, ParseDualStack),
		"exception":  codecOf(DualStack{someHost, true}, EncodeDualStack, ParseDualStack),
		"network":    codecOf(Network{"front", someSubnet, true}, EncodeNetwork, ParseNetwork),
		"pool":       codecOf(Pool{Subnet: someSubnet, Range: someRange}, EncodePool, ParsePool),
		"role":       codecOf(Role{RoleGuarded, someAddr}, EncodeRole, ParseRole),
		"route":      codecOf(Route{someSubnet, "front"}, EncodeRoute, ParseRoute),
		"tag part":   codecOf(TagPart{Container: "c", Count: 1, Data: "x"}, EncodeTagPart, ParseTagPart),
	} {
		for _, op := range []Op{Set, Delete} {
			b, err := c.encode(op)
			if err != nil {
				t.Fatalf("%s: %v", name, err)
			}
			if got, same, err := c.parse(b); got != op || !same || err != nil {
				t.Errorf("%s: %x is parsed with operation %d, as the same value: %t, %v", name, b, got, same, err)
			}

			damaged := [][]byte{slices.Concat(b[:1], []byte{0}, b[2:]), slices.Concat(b[:1], []byte{3}, b[2:])}
			for end := range b {
				damaged = append(damaged, b[:end])
			}
			if name != "tag part" { // whose data extends to the end
				damaged = append(damaged, append(slices.Clone(b), 0))
			}
			for _, d := range damaged {
				if _, _, err := c.parse(d); !errors.Is(err, ErrMalformed) {
					t.Errorf("%s: %x: %v, want ErrMalformed", name, d, err)
				}
			}
			if _, _, err := c.parse(slices.Concat([]byte{99}, b[1:])); !errors.Is(err, ErrNewer) {
				t.Errorf("%s of a later version: %v, want ErrNewer", name, err)
			}
		}
	}
}

// A value that makes no sense never gets from one host to another.
func TestInvalidValuesAreRefused(t *testing.T) {
	member := func(data string) codec { return nameCodec(NameKey{Type: TypeMember, Data: data}) }
	mark := func(kind NameType, name, container, data string) codec {
		return nameCodec(NameKey{Type: kind, Name: name, Container: container, Data: data})
	}
	for name, c := range map[string]codec{
		"address without a name":      nameCodec(NameKey{Addr: someAddr}),
		"SRV without a port":          mark(TypeSRV, "a.", "", "b."),
		"empty SRV":                   nameCodec(NameKey{Type: TypeSRV, Port: 80}),
		"empty TXT":                   mark(TypeTXT, "", "c", ""),
		"unhealthy with a name":       mark(TypeUnhealthy, "a.", "c", ""),
		"unhealthy with data":         mark(TypeUnhealthy, "", "c", "x"),
		"subnet with a name":          mark(TypeSubnet, "a.", "c", "10.0.0.1/8"),
		"subnet that is none":         mark(TypeSubnet, "", "c", "10.0.0.1"),
		"subnet in another spelling":  mark(TypeSubnet, "", "c", "FD00::1/64"),
		"stopped without a name":      mark(TypeStopped, "", "c", "10.0.0.1/8"),
		"stopped without a container": mark(TypeStopped, "a.", "", "10.0.0.1/8"),
		"completed without a subnet":  mark(TypeCompleted, "a.", "c", ""),
		"no unnamed containers":       nameCodec(Unnamed(0)),
		"count that is no number":     mark(TypeUnnamed, "", "", "many"),
		"count with a name":           mark(TypeUnnamed, "a.", "", "1"),
		"member with a container":     mark(TypeMember, "", "c", "10.0.0.0/8 224.0.0.1"),
		"member without a group":      member("10.0.0.0/8"),
		"member without a subnet":     member("x 224.0.0.1"),
		"member of a unicast address": member("10.0.0.0/8 10.0.0.1"),
		"member of an IPv6 group":     member("10.0.0.0/8 ff02::1"),
		"member with host bits":       member("10.0.0.1/8 224.0.0.1"),
		"member in another spelling":  member("FD00::/64 224.0.0.1"),
		"home without a service":      codecOf(Home{Rank: 1}, EncodeHome, ParseHome),
		"home with a negative rank":   codecOf(Home{Service: "shop/db", Rank: -1}, EncodeHome, ParseHome),
		"copy without a service":      codecOf(Copy{Container: "c"}, EncodeCopy, ParseCopy),
		"copy without a container":    codecOf(Copy{Service: "shop/db"}, EncodeCopy, ParseCopy),
	} {
		b, err := c.encode(Set)
		if err == nil {
			_, _, err = c.parse(b)
		}
		if !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: %v, want ErrMalformed", name, err)
		}
	}

	// These must not even be written, because every peer would count them against this host.
	for name, c := range map[string]codec{
		"name without an address":   nameCodec(NameKey{Name: "a."}),
		"holder without an address": codecOf(Holder{}, EncodeHolder, ParseHolder),
		"dual stack with host bits": codecOf(DualStack{Prefix: someHost}, EncodeDualStack, ParseDualStack),
		"network without a name":    codecOf(Network{Subnet: someSubnet}, EncodeNetwork, ParseNetwork),
		"range around its subnet":   codecOf(Pool{Subnet: someRange, Range: someSubnet}, EncodePool, ParsePool),
		"role without an address":   codecOf(Role{Kind: RoleGuarded}, EncodeRole, ParseRole),
		"route unsafe in a shell":   codecOf(Route{someSubnet, "a;b"}, EncodeRoute, ParseRoute),
		"tag part beyond the last":  codecOf(TagPart{"c", [8]byte{}, 1, 1, "x"}, EncodeTagPart, ParseTagPart),
	} {
		if b, err := c.encode(Set); err == nil {
			t.Errorf("%s is encoded as %x", name, b)
		}
	}
}

func TestMalformedPrefixesAreRefused(t *testing.T) {
	mapped := netip.MustParseAddr("::ffff:10.0.0.0").AsSlice()
	for name, b := range map[string][]byte{
		"nothing":           nil,
		"no address":        {0, 0},
		"unknown family":    {5, 10, 0, 0, 0, 8},
		"no length":         {4, 10, 0, 0, 0},
		"too long a length": {4, 10, 0, 0, 0, 33},
		"trailing byte":     {4, 10, 0, 0, 0, 8, 0},
		"IPv4 in IPv6 form": slices.Concat([]byte{6}, mapped, []byte{104}),
	} {
		if p, err := ParsePrefix(b); !errors.Is(err, ErrMalformed) {
			t.Errorf("a request with %s: %v, %v", name, p, err)
		}
		if _, p, err := ParseClaim(append([]byte{version, byte(Set)}, b...)); !errors.Is(err, ErrMalformed) {
			t.Errorf("a claim with %s: %v, %v", name, p, err)
		}
	}
	if p, err := ParsePrefix(EncodePrefix(someHost)); !errors.Is(err, ErrMalformed) {
		t.Errorf("a request with host bits: %v, %v", p, err)
	}
}

func TestMalformedGiftsAreRefused(t *testing.T) {
	entry := oplogtest.New(t, secret.New()).Entry(t, oplog.KindIPAM, []byte("x"))
	valid := Gift{Grants: []oplog.Entry{entry}}.Encode()
	for name, b := range map[string][]byte{
		"half a count":        {0},
		"no grants":           {0, 0},
		"only a proof":        {0, 0, 0, 1, 7},
		"a missing grant":     slices.Concat([]byte{0, 2}, valid[2:]),
		"a truncated grant":   valid[:len(valid)-1],
		"half a length":       append(slices.Clone(valid), 0),
		"a truncated proof":   append(slices.Clone(valid), 0, 2, 7),
		"a grant that is not": {0, 1, 0, 1, 7},
	} {
		if gift, err := ParseGift(b); err == nil {
			t.Errorf("%s: parsed as %+v", name, gift)
		}
	}
	if gift, err := ParseGift(Gift{}.Encode()); err != nil || len(gift.Grants) > 0 {
		t.Errorf("an empty reply: %+v, %v; want no grants", gift, err)
	}
}

// Fold skips the entries of later releases, and counts only the malformed ones.
func TestMalformedRingEntriesAreCounted(t *testing.T) {
	meshSecret := secret.New()
	author, other := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	kept := func(kind oplog.Kind, b ...byte) []byte { return EncodeKept(other.ID.Public(), other.Entry(t, kind, b)) }
	candidacy := []byte{formFact, byte(ipam.FactCandidacy), 0, 0, 0, 1}
	fold := func(kind oplog.Kind, b []byte) Folded {
		logs := map[peer.ID][]oplog.Entry{author.ID.ID(): {author.Entry(t, kind, b)}}
		return Fold(&mesh.State{Logs: logs}, meshSecret.MeshID(), new(Cache))
	}

	got := fold(oplog.KindIPAM, kept(oplog.KindIPAM, candidacy...))
	if len(got.Facts) != 1 || peer.ID(got.Facts[0].By) != other.ID.ID() || got.Source[0].StoredBy() != author.ID.ID() {
		t.Errorf("a valid copy is folded as %+v", got)
	}

	for name, c := range map[string]struct {
		kind    oplog.Kind
		payload []byte
		bad     int
	}{
		"later form":            {oplog.KindIPAM, []byte{99}, 0},
		"later fact":            {oplog.KindIPAM, []byte{formFact, 99}, 0},
		"later claim":           {oplog.KindClaim, []byte{99, 1}, 0},
		"empty entry":           {oplog.KindIPAM, nil, 1},
		"truncated grant":       {oplog.KindIPAM, []byte{formGrant, 1}, 1},
		"truncated fact":        {oplog.KindIPAM, candidacy[:4], 1},
		"truncated claim":       {oplog.KindClaim, []byte{version, 1, 4}, 1},
		"acceptance of nothing": {oplog.KindIPAM, []byte{formAcceptance}, 1},
		"copy without a key":    {oplog.KindIPAM, []byte{GrantKept, 1}, 1},
		"copy without an entry": {oplog.KindIPAM, append([]byte{GrantKept}, other.ID.Public()...), 1},
		"copy of another kind":  {oplog.KindIPAM, kept(oplog.KindName, candidacy...), 1},
		"copy of nothing":       {oplog.KindIPAM, kept(oplog.KindIPAM), 1},
	} {
		if got := fold(c.kind, c.payload); got.Bad != c.bad || len(got.Facts)+len(got.Claims) > 0 {
			t.Errorf("%s is folded as %+v, want nothing, and %d bad entries", name, got, c.bad)
		}
	}
}

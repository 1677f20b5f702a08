package payload

import (
	"encoding/binary"
	"errors"
	"net/netip"
	"reflect"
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

// The largest value of each field gets through, and one more byte does not.
func TestLimitsOfFields(t *testing.T) {
	part := func(p TagPart) codec { return codecOf(p, EncodeTagPart, ParseTagPart) }
	for name, tc := range map[string]struct {
		limit int
		with  func(text string) codec
	}{
		"name":      {255, func(s string) codec { return nameCodec(NameKey{Name: s, Addr: someAddr}) }},
		"container": {255, func(s string) codec { return nameCodec(Unhealthy(s)) }},
		"text":      {255, func(s string) codec { return nameCodec(ProjectName(s, "a.")) }},
		"pod":       {MaxPodUID, func(s string) codec { return codecOf(Holder{Addr: someAddr, Pod: s}, EncodeHolder, ParseHolder) }},
		"network": {MaxNetworkName, func(s string) codec {
			return codecOf(Network{Name: s, Subnet: someSubnet}, EncodeNetwork, ParseNetwork)
		}},
		"route":     {MaxNetworkName, func(s string) codec { return codecOf(Route{someSubnet, s}, EncodeRoute, ParseRoute) }},
		"tag owner": {255, func(s string) codec { return part(TagPart{Container: s, Count: 1, Data: "x"}) }},
		"tag data":  {tagPartBytes, func(s string) codec { return part(TagPart{Container: "c", Count: 1, Data: s}) }},
		"tag parts": {maxTagParts, func(s string) codec { return part(TagPart{Container: "c", Count: uint8(len(s)), Data: "x"}) }},
	} {
		largest := tc.with(strings.Repeat("x", tc.limit))
		b, encodeErr := largest.encode(Set)
		if _, same, err := largest.parse(b); encodeErr != nil || err != nil || !same {
			t.Errorf("the largest %s: %v, %v, parsed as the same: %t", name, encodeErr, err, same)
		}
		if _, err := tc.with(strings.Repeat("x", tc.limit+1)).encode(Set); err == nil {
			t.Errorf("a %s beyond the limit is encoded", name)
		}
	}

	// Another host's encoder may not have the limit.
	long := slices.Concat([]byte{versionTyped, byte(Set), 0, byte(TypeTXT), 0, 0, 1, 0}, make([]byte, 256))
	if _, _, err := ParseName(long); !errors.Is(err, ErrMalformed) {
		t.Errorf("a text of 256 bytes: %v, want ErrMalformed", err)
	}
}

// The tags of the origin do not count towards the limit, but all tags must still fit into the parts.
func TestLimitsOfTags(t *testing.T) {
	const room = maxTagParts*tagPartBytes - len(originPrefix) - 3 // less the lengths of the service and the tag
	for name, tc := range map[string]struct {
		tags Tags
		fits bool
	}{
		"the longest origin": {Tags{Container: "c", List: []string{originPrefix + strings.Repeat("x", room)}}, true},
		"a longer origin":    {Tags{Container: "c", List: []string{originPrefix + strings.Repeat("x", room+1)}}, false},
		"a long service":     {Tags{Container: "c", Service: strings.Repeat("s", 256)}, false},
		"a long container":   {Tags{Container: strings.Repeat("c", 256)}, false},
	} {
		if _, err := tc.tags.Split(); (err == nil) != tc.fits {
			t.Errorf("%s: %v, want success: %t", name, err, tc.fits)
		}
	}
}

// A matching digest does not make a truncated list valid, or a later part the first.
func TestMalformedTagsAreIgnored(t *testing.T) {
	valid := append(binary.BigEndian.AppendUint16(appendString(nil, "api"), 3), "a=b"...)
	truncated := valid[:len(valid)-1]
	for name, p := range map[string]TagPart{
		"truncated":      {"c", tagDigest(truncated), 0, 1, string(truncated)},
		"not the first":  {"c", tagDigest(valid), 1, 1, string(valid)},
		"the first only": {"c", tagDigest(valid), 0, 2, string(valid)},
	} {
		if got := JoinTags([]TagPart{p}); got != nil {
			t.Errorf("%s: joined as %v", name, got)
		}
	}
}

// The ledger gets each fact with its true kind and author, and beside it the entry that others can verify.
func TestFoldKeepsFactsWithTheirSources(t *testing.T) {
	meshSecret := secret.New()
	donor, taker := oplogtest.New(t, meshSecret), oplogtest.New(t, meshSecret)
	from, to := ipam.HostID(donor.ID.ID()), ipam.HostID(taker.ID.ID())
	grant := ipam.Grant{Prefix: someRange, From: from, To: to, Version: 2}
	takeover := ipam.Grant{Prefix: someSubnet, From: from, To: to, Version: 3 << 13}
	encoded := func(b []byte, err error) []byte {
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	granted := donor.Entry(t, oplog.KindIPAM, encoded(EncodeGrant(grant)))

	for name, tc := range map[string]struct {
		signer  *oplogtest.Signer
		payload []byte
		want    ipam.Fact // zero: it is refused
	}{
		"a grant":           {donor, granted.Payload, ipam.Fact{By: from, Kind: ipam.FactGrant, Grant: grant}},
		"its acceptance":    {taker, EncodeCarried(donor.ID.Public(), granted), ipam.Fact{By: to, Kind: ipam.FactAccept, Grant: grant}},
		"a takeover":        {taker, encoded(EncodeFact(ipam.Fact{By: to, Kind: ipam.FactAccept, Grant: takeover})), ipam.Fact{By: to, Kind: ipam.FactAccept, Grant: takeover}},
		"a grant as a fact": {donor, encoded(EncodeFact(ipam.Fact{By: from, Kind: ipam.FactGrant, Grant: grant})), ipam.Fact{}},
		"a partial seed":    {donor, encoded(EncodeGrant(ipam.Seed(someRange, from))), ipam.Fact{}},
		"a copy of garbage": {taker, EncodeKept(donor.ID.Public(), donor.Entry(t, oplog.KindIPAM, []byte{formGrant})), ipam.Fact{}},
		"accepted garbage":  {taker, EncodeCarried(donor.ID.Public(), donor.Entry(t, oplog.KindIPAM, []byte{formGrant})), ipam.Fact{}},
	} {
		author, entry := tc.signer.ID.ID(), tc.signer.Entry(t, oplog.KindIPAM, tc.payload)
		st := &mesh.State{
			Genesis: mesh.Genesis{Creator: donor.ID.ID(), Range: someSubnet},
			Logs:    map[peer.ID][]oplog.Entry{author: {entry}},
		}
		got := Fold(st, meshSecret.MeshID(), new(Cache))
		switch {
		case tc.want.Kind == 0:
			if len(got.Facts) > 0 || got.Bad != 1 {
				t.Errorf("%s is folded as %+v, want it refused", name, got)
			}
		case !reflect.DeepEqual(got.Facts, []ipam.Fact{tc.want}) || !reflect.DeepEqual(got.Source, []Source{{tc.want, entry, nil, author}}):
			t.Errorf("%s is folded as %+v, want %+v", name, got, tc.want)
		}
	}

	if _, err := ParseGrant(donor.ID.ID(), []byte{99}, meshSecret.MeshID()); !errors.Is(err, ErrNewer) {
		t.Errorf("a grant of a later form: %v, want ErrNewer", err)
	}
	if _, err := EncodeGrant(ipam.Grant{}); err == nil {
		t.Error("an empty grant is encoded")
	}
	if _, err := EncodeFact(ipam.Fact{}); err == nil {
		t.Error("an empty fact is encoded")
	}
}

// A compacted oplog may have as many entries as before, and must be read again if one that counts has changed.
func TestRewrittenOplogFoldsDifferently(t *testing.T) {
	signer := oplogtest.New(t, secret.New())
	state := func(kind oplog.Kind, p netip.Prefix) *mesh.State {
		return &mesh.State{Logs: map[peer.ID][]oplog.Entry{{1}: {signer.EntryAt(t, 1, 2, kind, EncodeClaim(Set, p))}}}
	}
	claim, name := state(oplog.KindClaim, someHost), state(oplog.KindName, someHost)
	otherHost, otherMesh := &mesh.State{Logs: claim.Logs, Self: peer.ID{1}}, &mesh.State{Logs: claim.Logs}
	otherMesh.Genesis.Nonce++
	empty := &mesh.State{Logs: map[peer.ID][]oplog.Entry{{1}: nil}}

	for title, tc := range map[string]struct {
		before, after *mesh.State
		want          bool
	}{
		"the same state":     {claim, claim, true},
		"an equal claim":     {claim, state(oplog.KindClaim, someHost), true},
		"another name":       {name, state(oplog.KindName, someRange), true},
		"a first name":       {empty, name, true},
		"another claim":      {claim, state(oplog.KindClaim, someRange), false},
		"a name for a claim": {claim, name, false},
		"a claim for a name": {name, claim, false},
		"on another host":    {claim, otherHost, false},
		"in another mesh":    {claim, otherMesh, false},
	} {
		if got := FoldsAlike(tc.before, tc.after); got != tc.want {
			t.Errorf("%s: folds alike: %t, want %t", title, got, tc.want)
		}
	}
}

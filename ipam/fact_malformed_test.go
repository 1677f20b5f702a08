package ipam

import (
	"encoding/binary"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"
)

// wellFormedFacts returns facts by host 1, of every kind and with every operation.
func wellFormedFacts() []Fact {
	one, two := host(1), host(2)
	take := Proposal{Op: OpTake, Hosts: []HostID{two, one}}
	base := Proposal{Op: OpBase, Hosts: []HostID{one, two}, Digest: Digest{7}}
	facts := []Fact{
		{Kind: FactGrant, Grant: Grant{Prefix: pfx("10.0.0.0/25"), From: one, To: two, Version: 2}},
		{Kind: FactAccept, Grant: Grant{Prefix: pfx("10.0.0.0/25"), From: two, To: one, Version: 2}},
		{Kind: FactInit, SeedCount: MaxVoters, Named: true},
		{Kind: FactCandidacy, Serial: 1},
		{Kind: FactTakeoverConfirmed, Serial: firstID(false)},
		{Kind: FactTakeoverConfirmed, Serial: firstID(true), Host: two},
		{Kind: FactTakeoverCompleted, Serial: 2},
		{Kind: FactForce, Vote: Vote{Instance: MaxInstance, Value: take}},
		{Kind: FactBase, Chunk: Chunk{Of: Digest{7}, Index: 1, Count: 2, Bytes: []byte{9}}},
		{Kind: FactVote, Vote: Vote{Instance: MaxInstance, Promised: Ballot{3, two}}},
	}
	for _, op := range []Op{OpSeed, OpAdd, OpDrop} {
		intent := Proposal{Op: op, Hosts: []HostID{two}}
		facts = append(facts, Fact{Kind: FactVote, Vote: Vote{Instance: 1, Promised: Ballot{3, one}, Intent: intent}})
	}
	for _, value := range []Proposal{take, base} {
		vote := Vote{Instance: 1, Promised: Ballot{3, two}, Accepted: Ballot{3, two}, Value: value}
		facts = append(facts, Fact{Kind: FactVote, Vote: vote})
	}
	for i := range facts {
		facts[i].By = one
	}
	return facts
}

// firstID returns the lowest ID of a forced or of a decided takeover.
func firstID(forced bool) uint32 {
	id := uint32(1)
	for isForcedID(id) != forced {
		id++
	}
	return id
}

func TestEveryKindOfFactRoundTrips(t *testing.T) {
	for _, want := range wellFormedFacts() {
		wire, err := want.AppendBinary(nil)
		if err != nil {
			t.Fatalf("%+v: %v", want, err)
		}
		if got, err := ParseFact(want.By, wire); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%+v is parsed as %+v, %v", want, got, err)
		}
	}
}

// Any member can write any bytes. The ledger indexes the hosts of a value, so a fact that slips through can make every
// router panic.
func TestMalformedFactsAreRefused(t *testing.T) {
	one, two, three := host(1), host(2), host(3)
	value := func(op Op, hosts ...HostID) Proposal { return Proposal{Op: op, Hosts: hosts} }
	numbered := func(kind FactKind, n uint32) []byte { return binary.BigEndian.AppendUint32([]byte{byte(kind)}, n) }
	force := func(instance uint32, v Proposal) []byte { return appendValue(numbered(FactForce, instance), v) }
	vote := func(v Vote) []byte {
		b := appendValue(appendBallot(numbered(FactVote, v.Instance), v.Promised), v.Intent)
		return appendValue(appendBallot(b, v.Accepted), v.Value)
	}
	own, other, add := Ballot{1, one}, Ballot{1, two}, value(OpAdd, two)
	accepts := func(v Proposal) []byte { return vote(Vote{Instance: 1, Promised: other, Accepted: other, Value: v}) }
	chunk := func(index, count byte, size int) []byte {
		return slices.Concat([]byte{byte(FactBase)}, make([]byte, 32), []byte{0, index, 0, count}, make([]byte, size))
	}
	granted := func(kind FactKind, from, to HostID) []byte {
		b, err := Grant{Prefix: pfx("10.0.0.0/25"), From: from, To: to, Version: 2}.AppendBinary([]byte{byte(kind)})
		if err != nil {
			t.Fatal(err)
		}
		return b
	}
	var crowd []HostID
	for i := range MaxVoters + 1 {
		crowd = append(crowd, host(i+1))
	}

	for name, wire := range map[string][]byte{
		"the most voters":   accepts(value(OpSeed, crowd[1:]...)),
		"the largest chunk": chunk(0, 1, MaxChunk),
		"a forced takeover": force(1, value(OpTake, two, one)),
	} {
		if _, err := ParseFact(one, wire); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}

	for name, wire := range map[string][]byte{
		"nothing":                   nil,
		"truncated grant":           granted(FactGrant, one, two)[:20],
		"another host's grant":      granted(FactGrant, two, three),
		"another host's acceptance": granted(FactAccept, one, two),
		"no seed hosts":             {byte(FactInit), 0, 0},
		"too many seed hosts":       {byte(FactInit), MaxVoters + 1, 0},
		"unknown flag":              {byte(FactInit), 1, 2},
		"trailing byte":             {byte(FactInit), 1, 0, 0},
		"candidacy zero":            numbered(FactCandidacy, 0),
		"completion zero":           numbered(FactTakeoverCompleted, 0),

		"forced confirmation without a host": numbered(FactTakeoverConfirmed, firstID(true)),
		"forced confirmation of nobody":      append(numbered(FactTakeoverConfirmed, firstID(true)), make([]byte, 10)...),
		"decided confirmation with a host":   append(numbered(FactTakeoverConfirmed, firstID(false)), two[:]...),

		"vote in instance zero":      vote(Vote{Promised: other}),
		"vote beyond the last":       vote(Vote{Instance: MaxInstance + 1, Promised: other}),
		"no promise":                 vote(Vote{Instance: 1}),
		"promise to nobody":          vote(Vote{Instance: 1, Promised: Ballot{Round: 1}}),
		"promise of round zero":      vote(Vote{Instance: 1, Promised: Ballot{By: two}}),
		"accepted above promise":     vote(Vote{Instance: 1, Promised: other, Accepted: Ballot{2, two}, Value: add}),
		"accepted without a value":   vote(Vote{Instance: 1, Promised: other, Accepted: other}),
		"value without a ballot":     vote(Vote{Instance: 1, Promised: other, Value: add}),
		"own ballot without intent":  vote(Vote{Instance: 1, Promised: own}),
		"intent in another's ballot": vote(Vote{Instance: 1, Promised: other, Intent: add}),
		"malformed intent":           vote(Vote{Instance: 1, Promised: own, Intent: value(OpTake, two)}),

		"unknown operation":       accepts(value(OpBase+1, two)),
		"value without hosts":     accepts(value(OpAdd)),
		"too many hosts":          accepts(value(OpSeed, crowd...)),
		"duplicate host":          accepts(value(OpSeed, two, three, two)),
		"zero host":               accepts(value(OpSeed, two, HostID{})),
		"takeover of one host":    accepts(value(OpTake, two)),
		"takeover of three hosts": accepts(value(OpTake, two, one, three)),

		"force without hosts":     force(1, value(OpTake)),
		"force with one host":     force(1, value(OpTake, two)),
		"force with three hosts":  force(1, value(OpTake, two, one, three)),
		"force for another host":  force(1, value(OpTake, two, three)),
		"force of something else": force(1, value(OpSeed, two, one)),
		"force in instance zero":  force(0, value(OpTake, two, one)),
		"force beyond the last":   force(MaxInstance+1, value(OpTake, two, one)),

		"empty chunk":           chunk(0, 1, 0),
		"oversized chunk":       chunk(0, 1, MaxChunk+1),
		"chunk beyond the last": chunk(2, 2, 1),
	} {
		if fact, err := ParseFact(one, wire); err == nil || errors.Is(err, ErrNewerFact) {
			t.Errorf("%s: parsed as %+v, %v; want it refused as malformed", name, fact, err)
		}
	}

	if _, err := ParseFact(one, []byte{byte(FactBase + 1)}); !errors.Is(err, ErrNewerFact) {
		t.Errorf("a fact of an unknown kind: %v, want ErrNewerFact", err)
	}
}

func TestMalformedBasesAreRefused(t *testing.T) {
	block := Block{Prefix: pfx("10.0.0.0/25"), Owner: host(1), Version: 2}
	encode := func(b Block) []byte {
		taken := []Takeover{{From: host(2), To: host(1), ID: 1}}
		return (&Base{Instance: 3, Voters: []HostID{host(1)}, Takeovers: taken, Blocks: []Block{b}}).encode(4)
	}
	valid := encode(block)
	if _, err := parseBase(valid); err != nil {
		t.Fatal(err)
	}

	malformed := map[string][]byte{
		"unknown form":   slices.Concat([]byte{3}, valid[1:]),
		"trailing byte":  append(slices.Clone(valid), 0),
		"no owner":       encode(Block{Prefix: block.Prefix, Version: 2}),
		"version zero":   encode(Block{Prefix: block.Prefix, Owner: host(1)}),
		"host bits":      encode(Block{Prefix: pfx("10.0.0.1/25"), Owner: host(1), Version: 2}),
		"unknown family": new(Base).encode(5),
	}
	for end := range valid {
		malformed[fmt.Sprint("only ", end, " bytes")] = valid[:end]
	}
	for name, wire := range malformed {
		if base, err := parseBase(wire); err == nil {
			t.Errorf("%s: parsed as %+v", name, base)
		}
	}
}

// A fact that no host could parse is never written, and has no effect even if it reaches a ledger.
func TestMalformedFactsAreNeitherWrittenNorCounted(t *testing.T) {
	valid := scriptedFacts(t, dividedRange)
	want := show(newLedger(host(1), host(1), pfx("10.0.0.0/24"), valid).Ring())
	withDigest := Proposal{Op: OpAdd, Hosts: hostsOf("B"), Digest: Digest{1}}
	for name, fact := range map[string]Fact{
		"unknown kind":              {By: host(1), Kind: FactBase + 1},
		"another host's grant":      {By: host(4), Kind: FactGrant, Grant: grant(t, "10.0.0.0/28 v2 A D")},
		"another host's acceptance": {By: host(1), Kind: FactAccept, Grant: grant(t, "10.0.0.0/28 v2 A D")},
		"grant of version zero":     {By: host(1), Kind: FactGrant, Grant: grant(t, "10.0.0.0/28 v0 A D")},
		"acceptance with host bits": {By: host(4), Kind: FactAccept, Grant: grant(t, "10.0.0.1/28 v2 A D")},
		"grant as a takeover":       {By: host(4), Kind: FactGrant, Grant: grant(t, "10.0.0.0/28 v8192 D B")},
		"force without hosts":       {By: host(1), Kind: FactForce, Vote: Vote{Instance: 1, Value: proposalOf("take")}},
		"digest without a base":     acceptances("A", 1, withDigest)[0],
	} {
		if wire, err := fact.AppendBinary(nil); err == nil {
			t.Errorf("%s is encoded as %x", name, wire)
		}
		l := newLedger(host(1), host(1), pfx("10.0.0.0/24"), append(slices.Clone(valid), fact))
		if got := show(l.Ring()); got != want || l.Instance() != 1 || len(l.Overruled()) > 0 {
			t.Errorf("%s leads to instance %d, and the ring\n%s", name, l.Instance(), got)
		}
	}
}

package ipam

import (
	"fmt"
	"slices"
	"strings"
	"testing"
)

// fateOf says what becomes of a fact when oplogs are compacted or deleted.
func fateOf(l *Ledger, f Fact) string {
	var fate []string
	for name, applies := range map[string]bool{
		"copied": l.DependsOn(f), "dispensable": l.isDispensable(f), "obsolete": l.Obsolete(f), "retained": l.MustRetain(f),
	} {
		if applies {
			fate = append(fate, name)
		}
	}
	slices.Sort(fate)
	return strings.Join(fate, " ")
}

// Compaction must drop what a base covers, and keep all that a joining host needs to verify it.
func TestFateOfFacts(t *testing.T) {
	const (
		// A and B decide the base in instance 4. A endorses it as the first voter.
		takenOver = threeVoters + "decide AB 2 take CA; accept 10.0.0.192/26 v40960 C A; complete A 5; " +
			"force B 3 D; complete B 6; offer B 3; confirm B 5; "
		based        = takenOver + "base AB; "
		checkpointed = takenOver + "checkpoint AB; "
		// B and C decide the base without A, so the vote that has made them voters is its proof.
		proven = threeVoters + "base BC; "
		// B has become the only voter by force.
		usurped = dividedRange + "force B 1 A; accept 10.0.0.0/25 v16384 A B; complete B 2; base B; "
		gone    = "dispensable obsolete"
	)
	for _, tc := range []struct{ script, fact, want string }{
		{takenOver, "grant 10.0.0.128/26 v2 A B", ""},
		{takenOver, "decide A 1 add BC", "copied"},
		{takenOver, "decide D 1 add BC", ""},
		{takenOver, "prepare A 1 1 add BC", ""},
		{takenOver, "prepare A 4 1 add D", "copied"},
		{takenOver, "complete A 5", "copied"},
		{takenOver, "force B 3 D", "copied"},
		{takenOver, "force E 99 D", ""},

		{based, "grant 10.0.0.128/26 v2 A B", gone},
		{based, "accept 10.0.0.192/26 v40960 C A", gone},
		{based, "grant 10.0.0.128/27 v3 B A", ""},
		{based, "grant 10.0.0.128/25 v3 B A", ""},
		{based, "grant 10.9.0.0/24 v2 A B", ""},
		{based, "init 2", "copied"},
		{checkpointed, "init 2", gone},
		{based, "offer B 1", gone},
		{based, "offer B 3", "dispensable"},
		{based, "confirm B 3", gone},
		{based, "confirm B 5", "dispensable"},
		{based, "confirm B 2 D", "dispensable"},
		{based, "complete A 5", gone},
		{based, "complete B 5", gone},
		{based, "complete A 9", "obsolete"},
		{based + "decide AB 5 take EA", "complete A 11", "copied"},
		{based + "decide AB 5 take EA", "complete B 11", "obsolete"},
		{based, "force B 3 D", "obsolete"},
		{based, "force B 1 C", "obsolete"},
		{based, "force E 3 D", ""},
		{based + "force B 5 D", "force B 5 D", "copied"},
		{checkpointed, "force B 3 D", gone},
		{usurped, "force B 1 A", "copied retained"},
		{based, "decide A 1 add BC", "obsolete"},
		{based, "prepare A 4 1 add D", "obsolete"},
		{based, "prepare A 5 1 add D", "copied"},
		{checkpointed, "decide A 1 add BC", gone},
		{checkpointed, "prepare A 5 1 add D", "copied"},
		{proven, "decide A 1 add BC", "copied retained"},
		{proven, "decide A 1 add B", "obsolete"},
		{proven, "prepare A 1 1 add BC", "obsolete"},
	} {
		l := scriptedLedger(t, "A", tc.script)
		expect(t, tc.fact+" after "+tc.script, fateOf(l, scriptedFacts(t, tc.fact)[0]), tc.want)
	}

	l := scriptedLedger(t, "A", based)
	vote := l.facts[len(l.facts)-1]
	expect(t, "a vote for the base", fateOf(l, vote), "copied retained")
	vote.Vote.Accepted.Round++
	expect(t, "a vote for it at another ballot", fateOf(l, vote), "copied")
	expect(t, "a chunk of the base", fateOf(l, l.BaseChunks()[0]), "copied retained")
	expect(t, "chunks without a base", len(scriptedLedger(t, "A", takenOver).BaseChunks()), 0)

	// A chunk of another base stays only if a voter has voted for that.
	chunk := Fact{By: host(1), Kind: FactBase, Chunk: Chunk{Of: Digest{1}, Count: 1, Bytes: []byte{1}}}
	expect(t, "a chunk without a vote", fateOf(l, chunk), gone)
	for _, tc := range []struct {
		by     string
		digest Digest
		want   string
	}{{"A", Digest{1}, ""}, {"A", Digest{2}, gone}, {"D", Digest{1}, gone}} {
		facts := slices.Concat(l.facts, acceptances(tc.by, 5, Proposal{OpBase, hostsOf("AB"), tc.digest}))
		got := fateOf(newLastingLedger(host(1), host(1), l.wholeRange, facts), chunk)
		expect(t, fmt.Sprintf("a chunk after a vote of %s for base %d", tc.by, tc.digest[0]), got, tc.want)
	}
}

// A base has only what is final: accepted grants, and each host's last finished takeover.
func TestWhatABaseHolds(t *testing.T) {
	const divided = "10.0.0.0/25 A v1\n10.0.0.128/26 B v2\n10.0.0.192/26 C v2\n"
	const taken = "10.0.0.0/25 A v1\n10.0.0.128/26 B v2\n10.0.0.192/26 A v24576\n"
	for name, tc := range map[string]struct {
		script, want string
		newlyCovered int
	}{
		"no owners yet":       {"init 2", "", 0},
		"accepted grants":     {dividedRange, divided, 5},
		"an unaccepted grant": {dividedRange + "grant 10.0.0.192/27 v3 C B", divided, 5},
		"granted onward":      {"seed; grant 10.0.0.0/24 v2 A B; give 10.0.0.0/25 v3 B C", "10.0.0.0/25 C v3\n10.0.0.128/25 B v2\n", 4},
		"a pending decision":  {dividedRange + "decide A 1 take DA", "", 0},
		"a pending force":     {dividedRange + "force A 1 C", divided, 5},
		"missed addresses":    {dividedRange + "decide A 1 take CA; complete A 3", "", 0},
		"orphaned addresses":  {dividedRange + "force A 1 C; complete A 2", "", 0},
		"a takeover":          {cTakenOver + "decide D 1 add D", taken + "3:CA", 7},
		"several takeovers":   {cTakenOver + "decide A 2 take DB; complete B 5; decide A 3 take CB; complete B 7", taken + "5:DB 7:CB", 9},
		"after a base":        {cTakenOver + "base A; prepare A 3 1 add B", taken + "3:CA", 0},
	} {
		candidate, got := scriptedLedger(t, "A", tc.script).candidateBase(), ""
		if b := candidate.base; b != nil {
			got = show(&Ring{parts: b.Blocks}) + showTakeovers(b.Takeovers)
		}
		expect(t, name, got, tc.want)
		expect(t, name+": newly covered facts", candidate.newlyCovered, tc.newlyCovered)
	}
}

// A voter that Paxos obliges to accept a base still refuses one that was never true.
func TestInventedBasesAreImplausible(t *testing.T) {
	const history = cTakenOver + "give 10.0.0.160/27 v3 B D; "
	for name, tc := range map[string]struct {
		script string
		edit   func(*Base)
		want   bool
	}{
		"the current state":           {history, func(*Base) {}, true},
		"an earlier state":            {history, undoLastGrant, true},
		"the state of the base":       {history + "base A", func(*Base) {}, true},
		"older than the base":         {history + "base A", undoLastGrant, false},
		"another instance":            {history, func(b *Base) { b.Instance++ }, false},
		"other voters":                {history, func(b *Base) { b.Voters = hostsOf("B") }, false},
		"an omitted takeover":         {history, func(b *Base) { b.Takeovers = nil }, false},
		"an invented takeover":        {history, func(b *Base) { b.Takeovers = append(b.Takeovers, Takeover{From: host(2), To: host(1), ID: 3}) }, false},
		"an invented owner":           {history, func(b *Base) { b.Blocks[0].Owner = host(4) }, false},
		"an invented version":         {history, func(b *Base) { b.Blocks[0].Version++ }, false},
		"a block beyond its grant":    {history, func(b *Base) { b.Blocks[2].Prefix = pfx("10.0.0.128/26") }, false},
		"a part of the range is gone": {history, func(b *Base) { b.Blocks = b.Blocks[1:] }, false},
	} {
		l := scriptedLedger(t, "A", tc.script)
		base := l.candidateBase().base
		tc.edit(base)
		wire := base.encode(4)
		value := Proposal{OpBase, base.Voters, digestOf(wire)}
		expect(t, name+", without its chunks", l.isPlausibleBase(value), false)

		facts := slices.Concat(l.facts, splitIntoChunks(host(2), value.Digest, wire))
		expect(t, name, newLastingLedger(host(1), host(1), l.wholeRange, facts).isPlausibleBase(value), tc.want)
	}
}

// undoLastGrant returns the third block of a base to the owner of the second.
func undoLastGrant(b *Base) {
	b.Blocks[2].Owner, b.Blocks[2].Version = b.Blocks[1].Owner, b.Blocks[1].Version
}

// A base is read from one host's chunks, in any order, and only if they are what the voters have decided on.
func TestBaseIsAssembledFromOneCopy(t *testing.T) {
	block := Block{Prefix: pfx("10.0.0.0/24"), Owner: host(1), Version: 1}
	wire := (&Base{Instance: 7, Voters: hostsOf("A"), Blocks: slices.Repeat([]Block{block}, 50)}).encode(4)
	value := Proposal{OpBase, hostsOf("A"), digestOf(wire)}
	facts := splitIntoChunks(host(1), value.Digest, wire)
	first, second, forged := facts[0].Chunk, facts[1].Chunk, facts[1].Chunk
	forged.Bytes = slices.Clone(forged.Bytes)
	forged.Bytes[len(forged.Bytes)-1]++

	for name, tc := range map[string]struct {
		ofA, ofB []Chunk
		want     bool
	}{
		"in order":              {[]Chunk{first, second}, nil, true},
		"shuffled and repeated": {[]Chunk{second, first, second}, nil, true},
		"incomplete":            {[]Chunk{first}, nil, false},
		"spread over two hosts": {[]Chunk{first}, []Chunk{second}, false},
		"forged":                {[]Chunk{first, forged}, nil, false},
		"beside a forgery":      {[]Chunk{first, forged}, []Chunk{first, second}, true},
	} {
		copies := baseCopies{{host(1), value.Digest}: tc.ofA, {host(2), value.Digest}: tc.ofB}
		expect(t, name, copies.assembleBase(7, value) != nil, tc.want)
		expect(t, name+", in another instance", copies.assembleBase(8, value) != nil, false)
		expect(t, name+", with other voters", copies.assembleBase(7, Proposal{OpBase, hostsOf("B"), value.Digest}) != nil, false)
	}
}

// A replay may skip to a base that its own voters have accepted, and trusts it if genuine voters have too.
func TestWhichBasesAreJumpedTo(t *testing.T) {
	for script, want := range map[string]string{
		"decide AB 5 base ABC":                       "5 true,",
		"decide A 5 base ABC; decide A 5 base ABC":   "",
		"decide AD 5 base ABC":                       "",
		"decide A 5 base ABC; decide B 5 base ABC":   "",
		"decide AB 5 add AB":                         "",
		"decide BC 5 base ABC":                       "5 false,",
		"decide BC 9 base BCD; decide AB 5 base ABC": "5 true,9 true,",
		"decide BC 5 base BCD; decide AB 9 base ABC": "5 false,9 true,",
		"decide CD 9 base BCD; decide AB 5 base ABC": "5 true,9 false,",
	} {
		jumps, got := findBaseJumps(scriptedLedger(t, "A", script).votes), ""
		markEndorsed(jumps, hostsOf("A"))
		for _, j := range jumps {
			got += fmt.Sprint(j.instance, " ", j.endorsed, ",")
		}
		expect(t, script, got, want)
	}
}

// A checkpoint forgets old takeovers, except those of hosts that would otherwise be members again.
func TestWhichTakeoversACheckpointKeeps(t *testing.T) {
	const history = "seed; decide A 1 take BA; complete A 3; force A 2 C; complete A 4; decide A 3 take DA; complete A 7; " +
		"decide A 4 take EA; complete A 9; "
	for _, tc := range []struct {
		script      string
		keep        int
		known, want string
		horizon     uint32
	}{
		{history, 3, "", "3:BA 4:CA 7:DA 9:EA", 0},
		{history, 2, "", "4:CA 7:DA 9:EA", 3},
		{history, 1, "", "9:EA", 7},
		{history, 1, "BC", "3:BA 4:CA 9:EA", 7},
		{history + "checkpoint A", 3, "", "9:EA", 7},
	} {
		l := scriptedLedger(t, "A", tc.script)
		b, err := parseBase(l.dueCandidate(Inputs{TakeoversToKeep: tc.keep, Hosts: hostsOf(tc.known)}).wire)
		if err != nil {
			t.Fatal(err)
		}
		name := fmt.Sprintf("keeping %d, and those of %q", tc.keep, tc.known)
		expect(t, name, showTakeovers(b.Takeovers), tc.want)
		expect(t, name+": horizon", b.horizon, tc.horizon)
	}

	l := scriptedLedger(t, "A", history+"checkpoint A; confirm F 7; confirm G 3")
	for fact, want := range map[string]bool{
		"grant 10.0.0.0/25 v2 G A": false,
		"complete G 3":             true,
		"complete F 3":             false,
		"offer G 1":                false,
		"confirm G 3":              false,
	} {
		f := scriptedFacts(t, fact)[0]
		expect(t, fact+" shows an old removal", l.ShowsOldRemoval(f.By, f), want)
	}
}

// The oplog of a former host goes only if nothing in the ledger refers to it any more.
func TestWhichOplogsAreForgettable(t *testing.T) {
	for script, want := range map[string]string{
		"":                                       "",
		"base A":                                 "CDE",
		"base A; decide A 3 add D":               "CE",
		"base A; grant 10.0.0.0/28 v2 A D":       "CE",
		"base A; give 10.0.0.128/26 v3 B A":      "CDE",
		"base A; decide A 3 take DE":             "C",
		"base A; grant 10.0.0.0/28 v9 D E":       "CE",
		"base A; offer D 1; prepare E 1 1 add E": "CD",
	} {
		l := scriptedLedger(t, "A", cTakenOver+script)
		stored := func(yield func(HostID, Fact) bool) {
			for _, f := range l.facts {
				if !yield(f.By, f) {
					return
				}
			}
		}
		expect(t, script, lettersOf(l.Forgettable(hostsOf("EDCBA"), stored)), want)
	}
}

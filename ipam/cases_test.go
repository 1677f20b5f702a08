package ipam

import (
	"reflect"
	"testing"
)

// The voters are A, B and C, and A votes next.
func TestNextVote(t *testing.T) {
	a, b, c := host(1), host(2), host(3)
	takeC, dropC := Proposal{Op: OpTake, Hosts: []HostID{c, a}}, Proposal{Op: OpDrop, Hosts: []HostID{c}}
	prepare := func(round uint32, by HostID, intent Proposal) Vote {
		return Vote{Instance: 1, Promised: Ballot{round, by}, Intent: intent}
	}
	promise := func(round uint32, to HostID) Vote { return prepare(round, to, Proposal{}) }
	accepting := func(v Vote, round uint32, by HostID, value Proposal) Vote {
		v.Accepted, v.Value = Ballot{round, by}, value
		return v
	}
	proposalOfB := accepting(prepare(1, b, dropC), 1, b, dropC)

	for name, tc := range map[string]struct {
		voters    []HostID // nil: all three
		votes     map[HostID][]Vote
		desired   Proposal
		start     bool
		disagrees bool
		want      Vote // zero: A does not vote
	}{
		"it promises a ballot":                       {votes: map[HostID][]Vote{b: {prepare(1, b, dropC)}}, want: promise(1, b)},
		"it ignores an intent that it rejects":       {votes: map[HostID][]Vote{b: {prepare(1, b, dropC)}}, disagrees: true},
		"it accepts a proposal":                      {votes: map[HostID][]Vote{b: {proposalOfB}}, want: accepting(promise(1, b), 1, b, dropC)},
		"it ignores a proposal that it rejects":      {votes: map[HostID][]Vote{b: {proposalOfB}}, disagrees: true},
		"it keeps a higher promise":                  {votes: map[HostID][]Vote{a: {promise(2, c)}, b: {proposalOfB}}},
		"it accepts before it promises":              {votes: map[HostID][]Vote{b: {proposalOfB}, c: {prepare(2, c, dropC)}}, want: accepting(promise(2, c), 1, b, dropC)},
		"it waits for a majority of promises":        {votes: map[HostID][]Vote{a: {prepare(1, a, takeC)}}, desired: takeC},
		"it proposes its intent":                     {votes: map[HostID][]Vote{a: {prepare(1, a, takeC)}, b: {promise(1, a)}}, desired: takeC, want: accepting(prepare(1, a, takeC), 1, a, takeC)},
		"it does not propose a withdrawn takeover":   {votes: map[HostID][]Vote{a: {prepare(1, a, takeC)}, b: {promise(1, a)}}},
		"it proposes what may be decided":            {votes: map[HostID][]Vote{a: {prepare(2, a, takeC)}, b: {accepting(promise(2, a), 1, b, dropC)}}, disagrees: true, want: accepting(prepare(2, a, takeC), 2, a, dropC)},
		"it starts a higher ballot":                  {votes: map[HostID][]Vote{a: {promise(3, b)}}, desired: takeC, start: true, want: prepare(4, a, takeC)},
		"it answers a ballot rather than starts one": {votes: map[HostID][]Vote{b: {prepare(1, b, dropC)}}, desired: takeC, start: true, want: promise(1, b)},
		"a sole voter proposes immediately":          {voters: []HostID{a}, desired: takeC, start: true, want: accepting(prepare(1, a, takeC), 1, a, takeC)},
	} {
		if tc.voters == nil {
			tc.voters = []HostID{a, b, c}
		}
		policy := votePolicy{
			agreesWith:  func(HostID, Proposal) bool { return !tc.disagrees },
			isPlausible: func(Proposal) bool { return true },
			isReachable: func(h HostID) bool { return h != c },
		}

		e := newElection(1, tc.voters, tc.votes, a)
		got, isNew := e.nextVote(a, tc.desired, tc.start, policy)
		if !isNew {
			got = Vote{}
		}
		if !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: vote = %+v, want %+v", name, got, tc.want)
		}
	}
}

// The cases are the rows in the comment of nextEnlargement.
func TestVoterChanges(t *testing.T) {
	a, b, c := host(1), host(2), host(3)
	seeded := Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), a)}
	ofThree, namedThree := Fact{Kind: FactInit, SeedCount: 3}, Fact{Kind: FactInit, SeedCount: 3, Named: true}

	for name, tc := range map[string]struct {
		first      Fact
		voters     []HostID // besides A
		candidates []HostID
		wanted     bool
		want       []Proposal
	}{
		"seeded, with a candidate":        {first: seeded, candidates: []HostID{b}, want: []Proposal{{Op: OpAdd, Hosts: []HostID{b}}}},
		"seeded, without candidates":      {first: seeded},
		"named seed hosts":                {first: namedThree, candidates: []HostID{b, c}, wanted: true},
		"too few":                         {first: ofThree, candidates: []HostID{b}},
		"no majority, although wanted":    {first: ofThree, wanted: true},
		"enough candidates":               {first: ofThree, candidates: []HostID{b, c}, want: []Proposal{{Op: OpAdd, Hosts: []HostID{b, c}}}},
		"a majority with the candidate":   {first: ofThree, candidates: []HostID{b}, wanted: true, want: []Proposal{{Op: OpAdd, Hosts: []HostID{b}}}},
		"a candidate precedes the seed":   {first: ofThree, voters: []HostID{b}, candidates: []HostID{c}, wanted: true, want: []Proposal{{Op: OpAdd, Hosts: []HostID{c}}}},
		"enough voters":                   {first: ofThree, voters: []HostID{b, c}, want: []Proposal{{Op: OpSeed, Hosts: []HostID{a, b, c}}}},
		"a majority of voters":            {first: ofThree, voters: []HostID{b}},
		"a majority of voters, if wanted": {first: ofThree, voters: []HostID{b}, wanted: true, want: []Proposal{{Op: OpSeed, Hosts: []HostID{a, b}}}},
	} {
		w := newCluster(t, 3, tc.first)
		w.wanted = tc.wanted
		if tc.voters != nil {
			add, ballot := Proposal{Op: OpAdd, Hosts: tc.voters}, Ballot{1, a}
			w.facts = append(w.facts, Fact{By: a, Kind: FactVote, Vote: Vote{1, ballot, add, ballot, add}})
		}
		for _, h := range tc.candidates {
			w.facts = append(w.facts, Fact{By: h, Kind: FactCandidacy, Serial: 1})
			if tc.first.Kind == FactGrant {
				w.give(a, h, "10.0.0.128/25")
			}
		}

		if got := w.ledger(a).voterChanges(w.env(a)); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: proposals = %v, want %v", name, got, tc.want)
		}
	}
}

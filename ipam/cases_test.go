package ipam

import (
	"reflect"
	"testing"
)

// The voters are A, B and C, and A votes next.
func TestNextVote(t *testing.T) {
	a, b, c := host(1), host(2), host(3)
	takeC, dropC := Value{Op: OpTake, Hosts: []Owner{c, a}}, Value{Op: OpDrop, Hosts: []Owner{c}}
	prepare := func(round uint32, by Owner, intent Value) Vote {
		return Vote{Instance: 1, Promised: Ballot{round, by}, Intent: intent}
	}
	promise := func(round uint32, to Owner) Vote { return prepare(round, to, Value{}) }
	accepting := func(v Vote, round uint32, by Owner, value Value) Vote {
		v.Accepted, v.Value = Ballot{round, by}, value
		return v
	}
	proposalOfB := accepting(prepare(1, b, dropC), 1, b, dropC)

	for name, tc := range map[string]struct {
		voters    []Owner // nil: all three
		votes     map[Owner][]Vote
		desired   Value
		start     bool
		disagrees bool
		want      Vote // zero: A does not vote
	}{
		"it promises a ballot":                       {votes: map[Owner][]Vote{b: {prepare(1, b, dropC)}}, want: promise(1, b)},
		"it ignores an intent that it rejects":       {votes: map[Owner][]Vote{b: {prepare(1, b, dropC)}}, disagrees: true},
		"it accepts a proposal":                      {votes: map[Owner][]Vote{b: {proposalOfB}}, want: accepting(promise(1, b), 1, b, dropC)},
		"it ignores a proposal that it rejects":      {votes: map[Owner][]Vote{b: {proposalOfB}}, disagrees: true},
		"it keeps a higher promise":                  {votes: map[Owner][]Vote{a: {promise(2, c)}, b: {proposalOfB}}},
		"it accepts before it promises":              {votes: map[Owner][]Vote{b: {proposalOfB}, c: {prepare(2, c, dropC)}}, want: accepting(promise(2, c), 1, b, dropC)},
		"it waits for a majority of promises":        {votes: map[Owner][]Vote{a: {prepare(1, a, takeC)}}, desired: takeC},
		"it proposes its intent":                     {votes: map[Owner][]Vote{a: {prepare(1, a, takeC)}, b: {promise(1, a)}}, desired: takeC, want: accepting(prepare(1, a, takeC), 1, a, takeC)},
		"it does not propose a withdrawn takeover":   {votes: map[Owner][]Vote{a: {prepare(1, a, takeC)}, b: {promise(1, a)}}},
		"it proposes what may be decided":            {votes: map[Owner][]Vote{a: {prepare(2, a, takeC)}, b: {accepting(promise(2, a), 1, b, dropC)}}, disagrees: true, want: accepting(prepare(2, a, takeC), 2, a, dropC)},
		"it starts a higher ballot":                  {votes: map[Owner][]Vote{a: {promise(3, b)}}, desired: takeC, start: true, want: prepare(4, a, takeC)},
		"it answers a ballot rather than starts one": {votes: map[Owner][]Vote{b: {prepare(1, b, dropC)}}, desired: takeC, start: true, want: promise(1, b)},
		"a sole voter proposes immediately":          {voters: []Owner{a}, desired: takeC, start: true, want: accepting(prepare(1, a, takeC), 1, a, takeC)},
	} {
		if tc.voters == nil {
			tc.voters = []Owner{a, b, c}
		}
		policy := votePolicy{
			agreesWith:  func(Owner, Value) bool { return !tc.disagrees },
			isPlausible: func(Value) bool { return true },
			isReachable: func(h Owner) bool { return h != c },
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
	ofThree, namedThree := Fact{Kind: FactInit, First: 3}, Fact{Kind: FactInit, First: 3, Named: true}

	for name, tc := range map[string]struct {
		first      Fact
		voters     []Owner // besides A
		candidates []Owner
		wanted     bool
		want       []Value
	}{
		"seeded, with a candidate":        {first: seeded, candidates: []Owner{b}, want: []Value{{Op: OpAdd, Hosts: []Owner{b}}}},
		"seeded, without candidates":      {first: seeded},
		"named seed hosts":                {first: namedThree, candidates: []Owner{b, c}, wanted: true},
		"too few":                         {first: ofThree, candidates: []Owner{b}},
		"no majority, although wanted":    {first: ofThree, wanted: true},
		"enough candidates":               {first: ofThree, candidates: []Owner{b, c}, want: []Value{{Op: OpAdd, Hosts: []Owner{b, c}}}},
		"a majority with the candidate":   {first: ofThree, candidates: []Owner{b}, wanted: true, want: []Value{{Op: OpAdd, Hosts: []Owner{b}}}},
		"a candidate precedes the seed":   {first: ofThree, voters: []Owner{b}, candidates: []Owner{c}, wanted: true, want: []Value{{Op: OpAdd, Hosts: []Owner{c}}}},
		"enough voters":                   {first: ofThree, voters: []Owner{b, c}, want: []Value{{Op: OpSeed, Hosts: []Owner{a, b, c}}}},
		"a majority of voters":            {first: ofThree, voters: []Owner{b}},
		"a majority of voters, if wanted": {first: ofThree, voters: []Owner{b}, wanted: true, want: []Value{{Op: OpSeed, Hosts: []Owner{a, b}}}},
	} {
		w := newCluster(t, 3, tc.first)
		w.wanted = tc.wanted
		if tc.voters != nil {
			add, ballot := Value{Op: OpAdd, Hosts: tc.voters}, Ballot{1, a}
			w.facts = append(w.facts, Fact{By: a, Kind: FactVote, Vote: Vote{1, ballot, add, ballot, add}})
		}
		for _, h := range tc.candidates {
			w.facts = append(w.facts, Fact{By: h, Kind: FactStand, Count: 1})
			if tc.first.Kind == FactGrant {
				w.give(a, h, "10.0.0.128/25")
			}
		}

		if got := w.ledger(a).voterChanges(w.env(a)); !reflect.DeepEqual(got, tc.want) {
			t.Errorf("%s: proposals = %v, want %v", name, got, tc.want)
		}
	}
}

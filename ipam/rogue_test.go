package ipam

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
)

// A malicious voter cannot have live voters dropped by proposing it.
func TestRogueCannotDropLiveVoters(t *testing.T) {
	w := threeOwners(t, 4)
	rogue := host(3)
	at := w.ledger(host(1)).Instance()
	b := Ballot{1, rogue}
	v := Proposal{Op: OpDrop, Hosts: []HostID{host(1), host(2)}}

	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b, Intent: v, Accepted: b, Value: v}})
	for _, i := range []int{1, 2} {
		w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...)
	}
	l := w.ledger(host(1))
	if len(l.Voters()) != 3 {
		t.Errorf("voters = %v, want all three", l.Voters())
	}

	// If the rogue were now the only voter, all hosts would recognize these decisions.
	for k, h := range []int{1, 2} {
		at, v := at+1+uint32(k), Proposal{Op: OpTake, Hosts: []HostID{host(h), rogue}}
		w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b, Intent: v, Accepted: b, Value: v}})
	}
	w.converge()
	if l := w.ledger(host(1)); len(l.Takeovers()) > 0 {
		t.Errorf("takeovers = %v, want none\n%s", l.Takeovers(), w.usable(w.hosts...))
	}
}

// Nor can it do so by claiming an earlier acceptance in an unrelated ballot that only one other voter has answered,
// because that voter waits for the remaining reachable one. The same holds if that voter starts a ballot in a round
// that the malicious one chose.
func TestRogueClaimsEarlierAcceptance(t *testing.T) {
	for _, outbid := range []bool{false, true} {
		w := threeOwners(t, 4)
		rogue := host(3)
		l := w.ledger(rogue)
		at := l.Instance()
		drop := Proposal{Op: OpDrop, Hosts: []HostID{host(1), host(2)}}
		good := Proposal{Op: OpBase, Hosts: l.Voters(), Digest: l.candidateBase().digest}
		say := func(v Vote) {
			v.Instance, v.Value = at, drop
			w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: v})
		}
		next := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }

		first, second := Ballot{1, rogue}, Ballot{100, rogue}
		say(Vote{Promised: first, Intent: drop, Accepted: first})
		say(Vote{Promised: second, Intent: good, Accepted: first})
		if outbid {
			w.baseAt = 1
		}
		next(1)
		next(1)
		mine := w.ledger(host(1)).openElection.latestVote[host(1)].Promised
		if (mine.By == rogue) == outbid {
			t.Fatalf("A has promised %v, want the rogue's ballot unless it is outbid", mine)
		}

		if outbid {
			say(Vote{Promised: mine, Accepted: first})
		} else {
			say(Vote{Promised: second, Intent: good, Accepted: second})
		}
		next(1)
		next(1)
		l = w.ledger(host(1))
		if v := l.openElection.latestVote[host(1)]; v.Value.Op == OpDrop || len(l.Voters()) != 3 {
			t.Errorf("outbid: %v; voters %v, A votes %+v", outbid, l.Voters(), v)
		}

		w.baseAt = 0
		w.converge()
		if es := w.ledger(host(1)).Voters(); len(es) != 3 {
			t.Errorf("outbid %v: voters = %v, want all three", outbid, es)
		}
	}
}

// A malicious voter cannot add unknown hosts, which would make the quorum unreachable.
func TestRogueCannotAddUnknownVoters(t *testing.T) {
	w := threeOwners(t, 4)
	rogue := host(3)
	b := Ballot{1, rogue}
	v := Proposal{Op: OpAdd, Hosts: []HostID{host(91), host(92), host(93), host(94)}}
	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: w.ledger(host(1)).Instance(), Promised: b, Intent: v, Accepted: b, Value: v}})
	for _, i := range []int{1, 2} {
		w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...)
	}
	if l := w.ledger(host(1)); len(l.Voters()) != 3 {
		t.Errorf("voters = %v, want the original three", l.Voters())
	}
}

// A malicious voter cannot assign a dead host's space to an unknown host, where it would be lost permanently.
func TestRogueCannotTakeOverForUnknownHost(t *testing.T) {
	w := threeOwners(t, 4)
	w.dead[host(4)] = true
	rogue := host(3)
	b := Ballot{1, rogue}
	v := Proposal{Op: OpTake, Hosts: []HostID{host(4), host(91)}}
	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: w.ledger(host(1)).Instance(), Promised: b, Intent: v, Accepted: b, Value: v}})
	for _, i := range []int{1, 2} {
		w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...)
	}
	if ts := w.ledger(host(1)).Takeovers(); len(ts) > 0 {
		t.Errorf("takeovers = %v, want none", ts)
	}
}

// A voter that took no part in a decided instance cannot change it by voting for another value in the deciding ballot.
func TestRogueVotesAgainstADecision(t *testing.T) {
	w := threeOwners(t, 4)
	rogue := host(3)
	w.give(host(1), host(4), "10.0.0.64/26")
	at := w.ledger(host(1)).Instance()
	// While the rogue writes nothing, A and B make D a voter.
	w.dead[rogue] = true
	w.converge()
	w.dead[rogue] = false
	l := w.ledger(host(1))
	s := l.instances[at]
	if s.value.Op != OpAdd || l.Instance() != at+1 {
		t.Fatalf("step = %+v, want a decision to add a voter", s)
	}

	before := show(l.Ring())
	v := Proposal{Op: OpTake, Hosts: []HostID{host(1), rogue}}
	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: s.ballot, Accepted: s.ballot, Value: v}})
	l = w.ledger(host(1))
	if !l.instances[at].value.equal(s.value) || len(l.Takeovers()) > 0 {
		t.Errorf("the decided value %+v became %+v; takeovers %v", s.value, l.instances[at].value, l.Takeovers())
	}

	w.converge()
	if got := show(w.ledger(host(2)).Ring()); got != before {
		t.Errorf("the ring is\n%s A may use %v", got, w.ledger(host(1)).Usable())
	}
}

// A voter proposes a base with the right digest, but names itself as the only voter. That must fail, or it could forge
// the next base alone.
func TestRogueCannotBecomeSoleVoterByBase(t *testing.T) {
	w := threeOwners(t, 4)
	rogue := host(3)
	ring := show(w.ledger(host(1)).Ring())
	l := w.ledger(rogue)
	at := l.Instance()
	p := l.candidateBase()
	value := Proposal{Op: OpBase, Hosts: []HostID{rogue}, Digest: p.digest}
	ballot := Ballot{1, rogue}

	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: ballot, Intent: value}})
	say := func(i int) { w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...) }
	say(1)
	say(2)
	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: ballot, Intent: value, Accepted: ballot, Value: value}})
	say(1)
	say(2)
	// Rejecting the proposal is correct too.
	if w.ledger(host(1)).Instance() != at+1 {
		return
	}

	made := &Base{Instance: at + 5, Voters: []HostID{rogue}, Blocks: []Block{{Prefix: w.whole, Owner: rogue, Version: 9}}}
	wire := made.encode(4)
	d := Digest(sha256.Sum256(wire))
	value = Proposal{Op: OpBase, Hosts: []HostID{rogue}, Digest: d}
	w.facts = append(append(w.facts, splitIntoChunks(rogue, d, wire)...), Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at + 5, Promised: ballot, Intent: value, Accepted: ballot, Value: value}})
	for i := 1; i <= 4; i++ {
		if got := show(w.ledger(host(i)).Ring()); got != ring {
			t.Errorf("host %d has the ring\n%s\nwant\n%s", i, got, ring)
		}
	}
}

// A base that describes the ring before the current base is rejected, although each of its parts was accurate once.
func TestRogueCannotRollBackBase(t *testing.T) {
	w := newCluster(t, 4, Fact{Kind: FactGrant, Grant: Seed(pfx("10.0.0.0/24"), host(1))})
	// D does not offer to vote, so the voters are A, B and C.
	w.leaving[host(4)] = true
	w.give(host(1), host(2), "10.0.0.128/25")
	w.converge()
	w.give(host(2), host(3), "10.0.0.192/26")
	w.converge()

	// C owns .192/26 and grants .192/27 to D, which accepts it.
	w.give(host(3), host(4), "10.0.0.192/27")
	w.converge()
	w.baseAt = 1
	w.converge()
	w.baseAt = 0
	l := w.ledger(host(1))
	if l.Base() == nil {
		t.Fatal("the hosts did not decide a base")
	}
	ring := show(l.Ring())

	// C keeps its acceptance of .192/26. Everything else is compacted.
	keep := func(f Fact) bool {
		return (f.By == host(3) && f.Kind == FactAccept) || (f.By == host(2) && f.Kind == FactGrant)
	}
	w.facts = slices.DeleteFunc(w.facts, func(f Fact) bool { return l.Obsolete(f) && !l.MustRetain(f) && !keep(f) })
	l = w.ledger(host(1))
	w.want("shortened", show(l.Ring()), ring)

	at := l.Instance()
	es := l.Voters()
	t.Logf("electors %d, instance %d\n%s", len(es), at, ring)
	var parts []Block
	for _, p := range l.Base().Blocks {
		if p.Owner == host(4) {
			p.Owner, p.Version = host(3), 3
		}
		parts = append(parts, p)
	}
	b := &Base{Instance: at, Voters: es, Takeovers: l.Base().Takeovers, Blocks: parts}
	wire := b.encode(4)
	d := Digest(sha256.Sum256(wire))
	v := Proposal{Op: OpBase, Hosts: es, Digest: d}
	ba := Ballot{1, host(3)}
	w.facts = append(append(w.facts, splitIntoChunks(host(3), d, wire)...), Fact{By: host(3), Kind: FactVote, Vote: Vote{Instance: at, Promised: ba, Intent: v, Accepted: ba, Value: v}})

	w.dead[host(2)] = true
	w.take = map[HostID]Proposal{host(1): {Op: OpTake, Hosts: []HostID{host(2), host(1)}}}
	for range 3 * maxUnanswered {
		for _, i := range []int{1, 4} {
			w.facts = append(w.facts, w.ledger(host(i)).Next(w.env(host(i)))...)
		}
		// C promises any ballot.
		lc := w.ledger(host(3))
		w.facts = append(w.facts, lc.Next(w.env(host(3)))...)
	}

	for _, i := range []int{1, 3, 4} {
		l := w.ledger(host(i))
		t.Logf("%d: instance %d, usable %v", i, l.Instance(), l.Usable())
	}
	if got := w.ledger(host(4)).Usable(); len(got) == 0 {
		t.Errorf("D has lost its space; the ring is\n%s", show(w.ledger(host(4)).Ring()))
	}
}

// A base that resolves a conflict in favor of the losing recipient is rejected.
func TestRogueCannotFlipConflict(t *testing.T) {
	w := threeOwners(t, 5)
	g := w.give(host(3), host(4), "10.0.0.192/27")
	w.converge()
	g.To = host(5)
	w.facts = append(w.facts, Fact{By: host(3), Kind: FactGrant, Grant: g}, Fact{By: host(5), Kind: FactAccept, Grant: g})
	w.baseAt = 1
	w.converge()
	w.baseAt = 0

	l := w.ledger(host(1))
	for _, taker := range []HostID{host(4), host(5)} {
		b := &Base{Instance: l.Instance(), Voters: l.Voters(), Takeovers: l.Base().Takeovers, Blocks: slices.Clone(l.Base().Blocks)}
		for i, p := range b.Blocks {
			if p.Owner == host(4) {
				b.Blocks[i].Owner = taker
			}
		}
		wire := b.encode(4)
		d := Digest(sha256.Sum256(wire))
		w.facts = append(w.facts, splitIntoChunks(host(3), d, wire)...)
		if got := w.ledger(host(1)).isPlausibleBase(Proposal{Op: OpBase, Hosts: b.Voters, Digest: d}); got != (taker == host(4)) {
			t.Errorf("a base with the owner %s is plausible: %v", letter(taker), got)
		}
	}
}

// A vote in the highest possible round does not keep the others from starting ballots.
func TestRogueVotesInTheLastRound(t *testing.T) {
	w := threeOwners(t, 4)
	rogue := host(3)
	at := w.ledger(host(1)).Instance()
	b := Ballot{1<<32 - 1, rogue}
	v := Proposal{Op: OpAdd, Hosts: []HostID{rogue}}
	w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b, Intent: v}})
	w.hosts = w.hosts[:2:2]
	w.hosts = append(w.hosts, host(4))

	w.give(host(1), host(4), "10.0.0.64/26")
	for range 50 {
		for _, i := range []int{1, 2, 4} {
			for _, g := range w.ledger(host(i)).UnacceptedGrants() {
				w.facts = append(w.facts, Fact{By: host(i), Kind: FactAccept, Grant: g})
			}
			for _, f := range w.ledger(host(i)).Next(w.env(host(i))) {
				if _, err := f.AppendBinary(nil); err != nil {
					t.Errorf("the fact cannot be encoded: %v", err)
					return
				}
				w.facts = append(w.facts, f)
			}
		}
	}
	if l := w.ledger(host(1)); l.Instance() == at {
		t.Errorf("A and B are a majority, but make no further decision: instance %d, voters %v", at, l.Voters())
	}
}

// Each base counts once, however often a member votes for it, and only voters endorse it.
func TestRogueRepeatsVotes(t *testing.T) {
	const often = 4000
	rogue := host(3)
	votes := map[uint32]map[HostID][]Vote{40: {}}
	for i := range uint32(often) {
		b := Ballot{i + 1, rogue}
		v := Vote{Instance: 40, Promised: b, Accepted: b, Value: Proposal{Op: OpBase, Hosts: []HostID{rogue}, Digest: Digest{byte(i), byte(i >> 8)}}}
		votes[40][rogue] = append(votes[40][rogue], v, v)
	}

	for what, tc := range map[string]struct {
		consensus []HostID
		endorsed  int
	}{"no elector": {[]HostID{host(1), host(2)}, 0}, "an elector": {[]HostID{host(1), host(2), rogue}, 0}, "the only one": {[]HostID{rogue}, often}} {
		all := findBaseJumps(votes)
		markEndorsed(all, tc.consensus)
		endorsed := 0
		for _, l := range all {
			if l.endorsed {
				endorsed++
			}
		}
		if len(all) != often || endorsed != tc.endorsed {
			t.Errorf("%s: got %d bases, %d endorsed; want %d and %d", what, len(all), endorsed, often, tc.endorsed)
		}
	}
}

// Voters' votes count up to one jump ahead of those that already count, in any order. A host's own votes always count.
func TestVoteRoundJumpIsLimited(t *testing.T) {
	at := func(rounds ...uint32) (vs []Vote) {
		for _, r := range rounds {
			vs = append(vs, Vote{Promised: Ballot{r, host(1)}})
		}
		return vs
	}
	a, b, c, stranger := host(1), host(2), host(3), host(4)

	for _, tc := range []struct {
		votes map[HostID][]Vote
		self  HostID
		want  []int
	}{
		{map[HostID][]Vote{a: at(1, 2), b: at(3)}, c, []int{2, 1, 0}},
		{map[HostID][]Vote{a: at(1), b: at(1 << 31)}, c, []int{1, 0, 0}},
		{map[HostID][]Vote{a: at(1), b: at(1 << 31)}, b, []int{1, 1, 0}},
		{map[HostID][]Vote{a: at(3*maxJump, maxJump), b: at(2 * maxJump)}, c, []int{2, 1, 0}},
		{map[HostID][]Vote{a: at(3*maxJump+1, maxJump), b: at(2 * maxJump)}, c, []int{1, 1, 0}},
		{map[HostID][]Vote{a: at(3*maxJump, 1), c: at(2 * maxJump)}, c, []int{2, 0, 1}},
		{map[HostID][]Vote{a: at(1), b: at(2 * maxJump), stranger: at(maxJump)}, c, []int{1, 0, 0}},
	} {
		e := newElection(1, []HostID{a, b, c}, tc.votes, tc.self)
		if n := []int{len(e.votesBy[a]), len(e.votesBy[b]), len(e.votesBy[c])}; !slices.Equal(n, tc.want) || len(e.votesBy[stranger]) > 0 {
			t.Errorf("%v: %v count, want %v", tc.votes, n, tc.want)
		}
	}
}

// A voter that proposes two values in its own ballot, and finds acceptors for both, can choose which is decided. All
// hosts with the same facts still see the same decision.
func TestRogueEquivocates(t *testing.T) {
	w := threeOwners(t, 5)
	rogue := host(3)
	at := w.ledger(host(1)).Instance()
	b := Ballot{1, rogue}
	for i, h := range []HostID{host(4), host(5)} {
		v := Proposal{Op: OpAdd, Hosts: []HostID{h}}
		w.facts = append(w.facts, Fact{By: rogue, Kind: FactVote, Vote: Vote{Instance: at, Promised: b, Intent: v, Accepted: b, Value: v}},
			Fact{By: host(i + 1), Kind: FactVote, Vote: Vote{Instance: at, Promised: b, Accepted: b, Value: v}})
	}

	seen := func() string {
		l := w.ledger(host(1))
		return fmt.Sprint(l.Instance(), l.Voters())
	}
	want := seen()
	// The sort is stable, so each oplog stays in order.
	slices.SortStableFunc(w.facts, func(a, b Fact) int { return b.By.Compare(a.By) })
	w.want("in reverse order", seen(), want)
	if l := w.ledger(host(1)); slices.Contains(l.Voters(), host(5)) {
		t.Error("the rogue's last vote was counted")
	}
}

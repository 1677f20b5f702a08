package ipam

import (
	"bytes"
	"cmp"
	"slices"
)

// Ballot is a Paxos ballot number, ordered by round and then by proposer. The zero Ballot is the lowest.
type Ballot struct {
	Round uint32
	By    HostID
}

func (b Ballot) compare(o Ballot) int {
	return cmp.Or(cmp.Compare(b.Round, o.Round), b.By.Compare(o.By))
}

func (b Ballot) less(o Ballot) bool { return b.compare(o) < 0 }

// Op is the operation that a Proposal performs.
type Op uint8

const (
	OpSeed Op = 1 // seed the ring by dividing the range between Hosts
	OpAdd  Op = 2 // Hosts become voters
	OpDrop Op = 3 // Hosts stop being voters
	OpTake Op = 4 // transfer all space of the dead Hosts[0] to Hosts[1]
	OpBase Op = 5 // replace all earlier facts with the Base that has Digest; Hosts are the voters
)

// Proposal is a Paxos proposal. The zero Proposal means no proposal.
type Proposal struct {
	Op     Op
	Hosts  []HostID
	Digest Digest // of OpBase
}

func (p Proposal) equal(o Proposal) bool { return p.compare(o) == 0 }

// Vote is one voter's complete state in one instance, so its latest vote supersedes earlier ones. Votes serve as
// the Paxos messages: promising one's own ballot is Prepare, accepting at one's own ballot is Propose, and other
// voters reply by promising and accepting. Votes are oplog facts: they are durable before they are sent, and may
// be delayed, duplicated or lost.
type Vote struct {
	Instance uint32
	Promised Ballot
	Intent   Proposal // what the voter wants to propose, if Promised is its own
	Accepted Ballot
	Value    Proposal // what was accepted; none while Accepted is zero
}

// isLaterThan reports whether v is a later vote than o of the same voter in the same instance.
func (v Vote) isLaterThan(o Vote) bool {
	// Only a faulty voter's votes need the last two comparisons.
	return cmp.Or(v.Promised.compare(o.Promised), v.Accepted.compare(o.Accepted),
		v.Value.compare(o.Value), v.Intent.compare(o.Intent)) > 0
}

// election is one instance of single-decree Paxos (Lamport, Paxos Made Simple, 2001), as one host
// sees it.
type election struct {
	instance   uint32
	voters     []HostID
	latestVote map[HostID]Vote   // each voter's latest vote
	votesBy    map[HostID][]Vote // each voter's known votes
	farAhead   map[HostID][]Vote // votes beyond maxJump, which count only towards the outcome
}

func (e *election) quorum() int { return len(e.voters)/2 + 1 }

func (p Proposal) compare(o Proposal) int {
	return cmp.Or(cmp.Compare(p.Op, o.Op),
		slices.CompareFunc(p.Hosts, o.Hosts, HostID.Compare), bytes.Compare(p.Digest[:], o.Digest[:]))
}

// acceptance is a value that was accepted, and the ballot.
type acceptance struct {
	ballot Ballot
	value  string // the wire encoding, because a Proposal cannot be a map key
}

func (v Vote) acceptance() acceptance {
	return acceptance{v.Accepted, string(appendValue(nil, v.Value))}
}

// outcome returns what this instance of Paxos has decided: the value that a majority of the voters has accepted at one
// ballot, and that ballot. ok is false while there is none.
//
// Acceptances are counted for each pair of ballot and value, because a malicious voter may claim a different value for
// the same ballot.
func (e *election) outcome() (decided Proposal, winningBallot Ballot, ok bool) {
	voterCount := map[acceptance]int{}
	lastCounted := map[acceptance]HostID{} // the last voter that was counted for it
	for _, voter := range e.voters {
		// farAhead has the votes whose round is implausibly high. They count here, because the votes that led up to
		// them may merely have been dropped from the oplogs.
		for _, vote := range slices.Concat(e.votesBy[voter], e.farAhead[voter]) {
			if vote.Accepted == (Ballot{}) {
				continue
			}

			key := vote.acceptance()
			// A voter repeats its acceptance in later votes, and must count only once. All its votes are visited in a
			// row, so it is enough to remember the last voter.
			if voterCount[key] > 0 && lastCounted[key] == voter {
				continue
			}
			lastCounted[key] = voter
			voterCount[key]++
			if voterCount[key] < e.quorum() {
				continue
			}

			// With honest voters, all ballots that reach a quorum are for the same value. Choose the lowest ballot, and
			// then the lowest value, so that all hosts agree in any case.
			winsTie := vote.Accepted == winningBallot && vote.Value.compare(decided) < 0
			if !ok || vote.Accepted.less(winningBallot) || winsTie {
				decided, winningBallot, ok = vote.Value, vote.Accepted, true
			}
		}
	}
	return decided, winningBallot, ok
}

// maxJump is how many rounds a vote may be ahead of all other valid votes. Honest voters raise the round by one. A
// voter that jumped to the highest possible round would leave no higher ballot for any proposer. All oplogs together
// hold too few votes to reach that round in jumps of this size.
const maxJump = 1 << 12

// newElection indexes the votes of one instance of Paxos, as the host self sees them. votes has each host's in the
// order of its oplog.
//
// A malicious voter could promise the highest possible round, after which no proposer could outbid it. So a vote that
// is implausibly far ahead is set aside in farAhead, where it affects no ballot. election.outcome still counts it,
// because the votes that led up to a decision may have been dropped from the oplogs.
func newElection(instance uint32, voters []HostID, votes map[HostID][]Vote, self HostID) election {
	e := election{
		instance:   instance,
		voters:     voters,
		latestVote: map[HostID]Vote{},
		votesBy:    map[HostID][]Vote{},
		farAhead:   map[HostID][]Vote{},
	}

	highestRound := highestCredibleRound(voters, votes, self)
	for _, by := range voters {
		firstValue := map[Ballot]Proposal{} // the voter's first accepted value at each ballot, in oplog order
		for _, v := range votes[by] {
			// Ignore a vote that contradicts what the same voter has accepted at that ballot.
			if w, known := firstValue[v.Accepted]; known && !w.equal(v.Value) {
				continue
			}
			firstValue[v.Accepted] = v.Value

			if v.Promised.Round > highestRound {
				e.farAhead[by] = append(e.farAhead[by], v)
				continue
			}
			e.votesBy[by] = append(e.votesBy[by], v)
			if v.isLaterThan(e.latestVote[by]) {
				e.latestVote[by] = v
			}
		}
	}
	return e
}

// highestCredibleRound returns the highest round that the votes reach in steps of at most maxJump. The steps start at
// the highest round of self, which has seen the votes that preceded its own.
func highestCredibleRound(voters []HostID, votes map[HostID][]Vote, self HostID) (highest uint32) {
	var rounds []uint32
	for _, by := range voters {
		for _, v := range votes[by] {
			rounds = append(rounds, v.Promised.Round)
			if by == self {
				highest = max(highest, v.Promised.Round)
			}
		}
	}

	slices.Sort(rounds)
	for _, r := range rounds {
		if uint64(r) <= uint64(highest)+maxJump {
			highest = max(highest, r)
		}
	}
	return highest
}

// votePolicy is this host's local policy on values, beyond the Paxos rules.
type votePolicy struct {
	// agreesWith reports whether this host wants v decided, as proposed by by. It is checked before promising, before
	// proposing (days may have passed since the promises) and before accepting, because the proposal may differ
	// from the intent and a dead host may have returned. Only a value that may already be decided is accepted
	// without agreement; otherwise one absent host could block all decisions. Declining to accept is always safe.
	agreesWith func(by HostID, v Proposal) bool
	// isPlausible reports whether a value may be accepted without agreement. It is false if the value appears forged.
	isPlausible func(Proposal) bool
	// isReachable reports whether a host is reachable, and so may still answer a ballot.
	isReachable func(HostID) bool
}

// maxUnanswered is how many consecutive ballots a reachable host may leave unanswered. After that, a value that may
// already be decided is accepted without waiting for its answer.
const maxUnanswered = 8

// These are the values of the parameter start of election.nextVote.
const (
	mayStart     = true
	continueOnly = false
)

// nextVote performs the Paxos steps that the known votes allow, as acceptor and as proposer. It returns the resulting
// vote of self, and whether that is new.
//
// desired is the value that self wants decided, or zero. If start is set, self may open a ballot for it, higher than
// all ballots in progress. policy lets self decline a value that Paxos would allow, such as the takeover of a host that
// it can still reach.
func (e *election) nextVote(self HostID, desired Proposal, start bool, policy votePolicy) (Vote, bool) {
	if !slices.Contains(e.voters, self) {
		return Vote{}, false
	}
	if _, _, done := e.outcome(); done {
		return Vote{}, false
	}

	last := e.latestVote[self]
	mine := last
	mine.Instance = e.instance

	// Each step builds on the vote that the one before it returns. Accepting comes first, because a promise to a higher
	// ballot would forbid accepting a proposal that is already there.
	mine = e.acceptProposals(self, mine, policy)
	mine = e.promiseBallots(self, mine, policy)
	mine = e.propose(self, mine, desired, policy)
	if mine.isLaterThan(last) {
		return mine, true
	}

	// A new ballot preempts those in progress, so it starts only if they need nothing from this host.
	if start && desired.Op != 0 && policy.agreesWith(self, desired) {
		mine = e.startBallot(self, mine, desired)
	}
	return mine, mine.isLaterThan(last)
}

// acceptProposals accepts the highest proposal that no promise forbids (phase 2b). A proposal is a voter's acceptance
// at its own ballot.
func (e *election) acceptProposals(self HostID, mine Vote, policy votePolicy) Vote {
	for _, by := range e.voters {
		v := e.latestVote[by]
		isProposal := by != self && v.Accepted.By == by
		acceptable := mine.Accepted.less(v.Accepted) && !v.Accepted.less(mine.Promised)
		if !isProposal || !acceptable {
			continue
		}

		// This host accepts a value that it disagrees with only if the proposer had no choice.
		completes := func() bool { return e.mustPropose(by, v) && e.mayComplete(self, v.Accepted, v.Value, policy) }
		if policy.agreesWith(by, v.Value) || completes() {
			mine.Promised, mine.Intent = v.Accepted, Proposal{}
			mine.Accepted, mine.Value = v.Accepted, v.Value
		}
	}
	return mine
}

// promiseBallots promises the highest ballot whose intent this host agrees with (phase 1b).
func (e *election) promiseBallots(self HostID, mine Vote, policy votePolicy) Vote {
	for _, by := range e.voters {
		v := e.latestVote[by]
		isPrepare := by != self && v.Promised.By == by
		if isPrepare && mine.Promised.less(v.Promised) && policy.agreesWith(by, v.Intent) {
			mine.Promised, mine.Intent = v.Promised, Proposal{}
		}
	}
	return mine
}

// propose proposes at this host's own ballot, once a majority has promised (phase 2a). A value that a voter has
// accepted earlier comes before this host's intent, which needs the freedom to choose.
func (e *election) propose(self HostID, mine Vote, desired Proposal, policy votePolicy) Vote {
	if mine.Promised.By != self || mine.Accepted == mine.Promised {
		return mine
	}

	canChoose, highestValue := e.evaluatePromises(self, mine)
	withdrawn := mine.Intent.Op == OpTake && !mine.Intent.equal(desired)
	wanted := policy.agreesWith(self, mine.Intent) && !withdrawn
	completes := func() bool { return !canChoose && e.mayComplete(self, mine.Promised, highestValue, policy) }
	switch {
	case highestValue.Op != 0 && (policy.agreesWith(self, highestValue) || completes()):
		mine.Accepted, mine.Value = mine.Promised, highestValue
	case canChoose && wanted:
		mine.Accepted, mine.Value = mine.Promised, mine.Intent
	}
	return mine
}

// startBallot starts a ballot for desired that is higher than all those in progress (phase 1a).
func (e *election) startBallot(self HostID, mine Vote, desired Proposal) Vote {
	round := uint32(0)
	for _, v := range e.latestVote {
		round = max(round, v.Promised.Round)
	}
	mine.Promised, mine.Intent = Ballot{round + 1, self}, desired

	// A sole voter needs no other promise, so it proposes immediately. It must repeat a value that it has accepted
	// before.
	if e.quorum() == 1 {
		if mine.Accepted == (Ballot{}) {
			mine.Value = desired
		}
		mine.Accepted = mine.Promised
	}
	return mine
}

// mayComplete reports whether a value that may already be decided can be accepted without agreement.
func (e *election) mayComplete(self HostID, ballot Ballot, v Proposal, policy votePolicy) bool {
	return !e.awaitsPromises(self, ballot, policy) && policy.isPlausible(v)
}

// evaluatePromises tells the proposer self, whose own vote is mine, what it may propose at its ballot. Without a quorum
// of promises, that is nothing. Otherwise it may always propose highestValue, which is what the promising voters have
// accepted at the highest ballot, if anything. canChoose reports whether it may propose any other value too.
//
// Plain Paxos requires highestValue if there is one, in case it was decided. Here a voter may refuse a value, such as
// the takeover of a host that has returned, so self is also free once the promises show that nothing was decided:
//
//   - After a decision, all higher ballots are for the decided value. So that could only be highestValue.
//   - A majority would then have accepted highestValue, and no other value since. Each of those voters either reports
//     it in its promise, or has not promised. If fewer than a majority do one or the other, there was no decision.
func (e *election) evaluatePromises(self HostID, mine Vote) (canChoose bool, highestValue Proposal) {
	promises := e.promisesFor(self, mine)
	if len(promises) < e.quorum() {
		return false, Proposal{}
	}

	var highest Ballot
	for _, promise := range promises {
		if highest.less(promise.Accepted) {
			highest, highestValue = promise.Accepted, promise.Value
		}
	}
	if highestValue.Op == 0 {
		return true, highestValue // none of them has accepted anything
	}

	possibleAcceptors := len(e.voters) - len(promises)
	for _, promise := range promises {
		if promise.Value.equal(highestValue) {
			possibleAcceptors++
		}
	}
	return possibleAcceptors < e.quorum(), highestValue
}

// promisesFor returns the latest votes of the voters that have promised the ballot of self, whose own vote is mine.
func (e *election) promisesFor(self HostID, mine Vote) (promises []Vote) {
	for _, by := range e.voters {
		vote := e.latestVote[by]
		if by == self {
			vote = mine
		}
		if vote.Promised != mine.Promised {
			continue
		}

		// An earlier acceptance counts even if the voter now omits it.
		if by != self {
			for _, earlier := range e.votesBy[by] {
				if vote.Accepted.less(earlier.Accepted) {
					vote.Accepted, vote.Value = earlier.Accepted, earlier.Value
				}
			}
		}
		promises = append(promises, vote)
	}
	return promises
}

// awaitsPromises reports whether to wait for more promises from reachable hosts, which may show that a value was not
// decided. It stops waiting for a host that has ignored many ballots that self has promised. It counts ballots
// rather than rounds, because a proposer can choose any round. Any answer restarts the wait, so that one voter
// cannot push a value through just before the others answer.
func (e *election) awaitsPromises(self HostID, ballot Ballot, policy votePolicy) bool {
	var ballots []Ballot
	for _, v := range e.votesBy[self] {
		ballots = append(ballots, v.Promised)
	}
	slices.SortFunc(ballots, Ballot.compare)
	ballots = slices.Compact(ballots)

	// A voter that has not answered since this ballot is no longer awaited.
	var since Ballot
	if n := len(ballots); n >= maxUnanswered {
		since = ballots[n-maxUnanswered]
	}

	return slices.ContainsFunc(e.voters, func(h HostID) bool {
		last := e.latestVote[h].Promised
		return h != self && policy.isReachable(h) && last.less(ballot) && !last.less(since)
	})
}

// mustPropose reports whether by had no choice but to propose the value that v accepts, as far as
// the votes known here show.
func (e *election) mustPropose(by HostID, v Vote) bool {
	beforeProposal := Vote{Instance: v.Instance, Promised: v.Accepted}
	// Reconstruct the proposer's vote just before it proposed. The proposal is an acceptance too, so it is left out.
	for _, earlier := range e.votesBy[by] {
		if earlier.Accepted != v.Accepted && beforeProposal.Accepted.less(earlier.Accepted) {
			beforeProposal.Accepted, beforeProposal.Value = earlier.Accepted, earlier.Value
		}
	}

	canChoose, highestValue := e.evaluatePromises(by, beforeProposal)
	return !canChoose && highestValue.Op != 0 && highestValue.equal(v.Value)
}

package ipam

import "slices"

// HasProposal reports whether this host would start a ballot if Inputs.Start were set.
func (l *Ledger) HasProposal(env Inputs) bool {
	v, _ := l.nextProposal(env)
	return v.Op != 0
}

// HasNewProposal reports whether that ballot would be the first for its subject in the undecided instance. Earlier
// ballots then say little about its chances.
func (l *Ledger) HasNewProposal(env Inputs) bool {
	v, round := l.nextProposal(env)
	return v.Op != 0 && round == 0
}

// proposalSubject is what a proposal is about, without the details that change from one ballot to the next.
type proposalSubject struct {
	op       Op
	deadHost HostID // of OpTake
}

func (p Proposal) subject() proposalSubject {
	if p.Op == OpTake {
		return proposalSubject{p.Op, p.Hosts[0]}
	}
	return proposalSubject{op: p.Op}
}

// nextProposal returns the value for this host's next ballot, and the round in which it last proposed that subject in
// the undecided instance, or 0. The proposal that has waited longest for a ballot goes first, so that one that the
// other voters reject starves no other.
func (l *Ledger) nextProposal(env Inputs) (next Proposal, round uint32) {
	lastRound := map[proposalSubject]uint32{}
	for _, v := range l.openElection.votesBy[l.self] {
		s := v.Intent.subject()
		lastRound[s] = max(lastRound[s], v.Promised.Round)
	}

	for _, v := range l.wantedValues(env) {
		last := lastRound[v.subject()]
		if (next.Op == 0 || last < round) && l.agreesWith(env, l.self, v) {
			next, round = v, last
		}
	}
	return next, round
}

// wantedValues returns the changes that this host would put to the vote, most urgent first. Only voters propose, and
// one that is leaving proposes only what it needs to resign.
func (l *Ledger) wantedValues(env Inputs) (all []Proposal) {
	if !l.isVoter(l.self) {
		return nil
	}
	if env.Leaving {
		return l.resignationProposals(env)
	}

	// An operator is waiting for this takeover.
	if env.RequestedTakeover.Op == OpTake {
		all = append(all, env.RequestedTakeover)
	}

	// The seed hosts are the first owners of the range. If the bootstrap host names them, it proposes them as soon as
	// it knows them all. The rest can wait: without owners, there is nothing to take over or to compact.
	if !l.pastSeeding() && l.seedsNamed && l.self == l.creator && len(env.Seeds) == l.seedCount {
		return append(all, Proposal{Op: OpSeed, Hosts: env.Seeds})
	}
	// Routine work is left to one voter: adding and dropping voters, taking over evicted hosts again, and compaction.
	if l.isLeader(env) {
		all = slices.Concat(all, l.voterChanges(env), l.upkeepProposals(env))
	}

	// Any voter may remove an expired ephemeral host, and becomes the new owner of its space.
	for _, h := range env.Expired {
		all = append(all, Proposal{Op: OpTake, Hosts: []HostID{h, l.self}})
	}
	return all
}

func (l *Ledger) isVoter(h HostID) bool { return slices.Contains(l.voters, h) }

// resignationProposals returns the next step by which a leaving host stops voting. A sole voter needs a successor
// first.
func (l *Ledger) resignationProposals(env Inputs) []Proposal {
	switch {
	case len(l.voters) > 1:
		return []Proposal{{Op: OpDrop, Hosts: []HostID{l.self}}}
	case l.IsCandidate(env.Recipient) && env.Alive(env.Recipient):
		return []Proposal{{Op: OpAdd, Hosts: []HostID{env.Recipient}}}
	}
	return nil
}

// isLeader reports whether this host is the first of a reachable quorum. Only that voter proposes mesh-wide changes, so
// that proposers do not preempt each other.
func (l *Ledger) isLeader(env Inputs) bool {
	reachable := slices.DeleteFunc(slices.Clone(l.voters), func(h HostID) bool {
		return !env.Alive(h) || env.WasReset(h)
	})
	return len(reachable) >= l.openElection.quorum() && reachable[0] == l.self
}

// voterChanges returns the proposals that drop and add voters, and that seed the ring once there are enough.
func (l *Ledger) voterChanges(env Inputs) (changes []Proposal) {
	var toDrop, reachable []HostID
	for _, h := range l.voters {
		if l.shouldDropVoter(env, h) {
			toDrop = append(toDrop, h)
		} else if env.Alive(h) {
			reachable = append(reachable, h)
		}
	}

	// If all voters were dropped, the vote would fall back to the bootstrap host, which may be gone.
	if len(toDrop) > 0 && len(toDrop) < len(l.voters) {
		changes = append(changes, Proposal{Op: OpDrop, Hosts: toDrop})
	}

	if next := l.nextEnlargement(env, reachable); next.Op != 0 {
		changes = append(changes, next)
	}
	return changes
}

// nextEnlargement returns the proposal that adds voters or seeds the ring, or zero. reachable are the reachable voters
// that stay. The first row that applies decides:
//
//	the seeding is past                        add the candidates, if there are any
//	the bootstrap host names the seed hosts    nothing; see wantedValues
//	voters and candidates are too few          nothing
//	there are candidates                       add them all, so that a majority can continue if one fails
//	otherwise                                  seed the ring
//
// Too few means fewer than the configured number or, if a caller is waiting for an address, no majority of it.
func (l *Ledger) nextEnlargement(env Inputs, reachable []HostID) Proposal {
	candidates := l.newVoters(env)
	var add Proposal
	if len(candidates) > 0 {
		add = Proposal{Op: OpAdd, Hosts: candidates}
	}

	needed := l.seedCount
	if env.AddressWanted {
		needed = l.seedCount/2 + 1
	}

	switch {
	case l.pastSeeding():
		return add
	case l.seedsNamed, len(reachable)+len(candidates) < needed:
		return Proposal{}
	case len(candidates) > 0:
		return add
	}
	return Proposal{Op: OpSeed, Hosts: reachable}
}

// newVoters returns the hosts that should become voters now, sorted. A voter that vanishes counts against the quorum,
// so an offer to vote is not enough. Once the range has been divided between its first owners, a host must own a part
// of it, and must normally have passed its probation: it has been reachable for long enough to be likely to stay.
func (l *Ledger) newVoters(env Inputs) []HostID {
	// Before the range is divided, the voters are the hosts that will share it, so their configured number is the
	// limit.
	isDivided := l.pastSeeding()
	seats := MaxVoters
	if !isDivided {
		seats = l.seedCount
	}

	var add, onProbation []HostID
	for _, h := range env.Hosts {
		hasFreeSeat := len(l.voters)+len(add) < seats
		offersToVote := l.IsCandidate(h) && !l.isVoter(h) && env.Alive(h)
		switch {
		case !hasFreeSeat, !offersToVote, isDivided && !l.Owns(h):
			// The host is not eligible.
		case isDivided && env.OnProbation != nil && env.OnProbation(h):
			onProbation = append(onProbation, h)
		default:
			add = append(add, h)
		}
	}

	// An even number of voters can gain one without raising the quorum, so one host may then skip its probation.
	// Otherwise, if hosts were replaced faster than probation lasts, the voters would dwindle to two, and the next
	// failure would cost the quorum.
	//
	// That does not apply to a mesh of two permanent hosts. A visiting laptop would get the third vote there, and
	// neither host could leave while the laptop is away.
	maySkipProbation := len(l.voters)%2 == 0 && !env.TwoHostMesh
	if len(add) == 0 && len(onProbation) > 0 && maySkipProbation {
		return onProbation[:1]
	}

	slices.SortFunc(add, HostID.Compare)
	return add
}

// upkeepProposals returns the proposals that take over evicted hosts again, and that compact the ledger.
func (l *Ledger) upkeepProposals(env Inputs) (due []Proposal) {
	for _, h := range env.Evicted {
		if l.isRegranted(h) {
			due = append(due, Proposal{Op: OpTake, Hosts: []HostID{h, l.self}})
		}
	}

	// A base is normally due once it covers enough new facts. The first checkpoint does not wait for that, because a
	// mesh that needs it may get no more facts.
	firstCheckpoint := env.TakeoversToKeep > 0 && !l.HasCheckpoint()
	if env.BaseAt > 0 || firstCheckpoint {
		candidate := l.dueCandidate(env)
		if candidate.wire != nil && (candidate.newlyCovered >= env.BaseAt || firstCheckpoint) {
			due = append(due, Proposal{Op: OpBase, Hosts: l.voters, Digest: candidate.digest})
		}
	}
	return due
}

// isRegranted reports whether a host has received space since it was taken over. An evicted host can, from a
// member that had not learned of the eviction.
func (l *Ledger) isRegranted(h HostID) bool {
	t, takenOver := l.LastTakeover(h)
	return takenOver && !l.Pending(t) && l.newestVersion[h] > t.version()
}

package ipam

import (
	"cmp"
	"slices"
)

// decisions is what the voters have decided: the result of replayDecisions, and its state while it runs.
type decisions struct {
	*factIndex
	voters           []HostID
	openElection     election                  // the instance that is not decided yet
	instances        map[uint32]instanceResult // by instance: 1, 2, … up to the open one, as far as they are known
	seedHosts        []HostID
	decidedTakeovers []Takeover // those of the base, and those decided since
	base             *Base      // the latest base; its Instance is 0 if there is none
	checkpointUnread bool       // a checkpoint was decided after the base, and its chunks are missing
}

// instanceResult is one Paxos instance: its voters and its outcome.
type instanceResult struct {
	voters  []HostID
	value   Proposal // zero if not known to be decided
	ballot  Ballot
	viaJump bool // reached through a base that an earlier voter set endorses
	forced  bool // closed by a forced takeover of ballot.By, without a vote
}

// isDecidingVote reports whether a vote is one of those that decided the instance.
func (r instanceResult) isDecidingVote(v Vote) bool {
	return v.Accepted == r.ballot && v.Value.equal(r.value)
}

// replayDecisions works out what the voters have decided so far: who votes, the base and the decided takeovers.
// Each instance of Paxos makes one decision, which may change who votes in the next. So it goes through the instances
// in order, up to the first that is undecided.
//
// Old votes are dropped once a [Base], an agreed snapshot of all owners, replaces them. So the replay may have to jump
// over a gap. Say that the votes of instances 3 to 6 are gone, and instance 7 has decided on a base:
//   - If the content of that base has arrived, the replay adopts it, and continues with instance 8.
//   - If only the votes for it have arrived, the jump is blind. The replay learns who votes in instance 8, but not what
//     happened in the gap. That is fine if it later adopts another base, which covers the gap.
//   - If it adopts none, the blind jump was a dead end, and the result lacks the decisions in the gap.
//
// deadEnds lists the instances of such jumps, here 7. The caller then repeats the replay with maxBlindJump set to 6,
// which forbids that jump.
func replayDecisions(self HostID, index *factIndex, maxBlindJump uint32) (_ decisions, deadEnds []uint32) {
	// jumps are the bases that have votes, and so the places to which the replay may jump.
	d, jumps := startReplay(index)
	var checkedVoters []HostID // the voters for which markEndorsed has last run
	var blindJumps []uint32

	for i := d.base.Instance + 1; ; i++ {
		d.instances[i] = instanceResult{voters: d.voters}

		// Any member can forge a base, so jumpFrom takes only one that a majority of known voters has accepted. Each
		// time the replay reaches a new set of voters, mark the bases that this set endorses.
		if !slices.Equal(checkedVoters, d.voters) {
			checkedVoters = d.voters
			markEndorsed(jumps, d.voters)
		}

		// There are three ways past an instance. The first is its decision, which may change d.voters and d.base.
		paxos := newElection(i, d.voters, d.votes[i], self)
		if value, ballot, decided := paxos.outcome(); decided {
			d.closeInstance(i, instanceResult{voters: d.voters, value: value, ballot: ballot})
			continue
		}

		// The second is a jump. The loop continues after the base's instance, with the base's voters.
		if to, content := d.jumpFrom(i, maxBlindJump, jumps); to != nil {
			i, d.voters = to.instance, to.voters
			if content != nil {
				d.setBase(content)
			} else {
				blindJumps = append(blindJumps, to.instance)
			}
			continue
		}

		// The third is a takeover that an operator has forced in place of a decision.
		if len(d.forceFacts[i]) > 0 {
			first := slices.MinFunc(d.forceFacts[i], compareForce)
			ballot := Ballot{By: first.By}
			d.closeInstance(i, instanceResult{voters: d.voters, value: first.Vote.Value, ballot: ballot, forced: true})
			continue
		}

		// This instance is still undecided, so the replay ends here. The adopted base covers the gaps of the blind
		// jumps before it, and the later ones are dead ends. None is at its instance, because its content is known.
		d.openElection = paxos
		isCovered := func(jump uint32) bool { return jump < d.base.Instance }
		return d, slices.DeleteFunc(blindJumps, isCovered)
	}
}

// startReplay returns the state from which a replay starts: the latest checkpoint, or else the bootstrap host as the
// only voter. It also returns the bases to which the replay may jump. No plain base can follow a checkpoint.
func startReplay(index *factIndex) (decisions, []baseJump) {
	d := decisions{
		factIndex: index,
		voters:    []HostID{index.creator},
		instances: map[uint32]instanceResult{},
		base:      new(Base),
	}

	jumps := findBaseJumps(d.votes)
	jump, checkpoint := d.latestCheckpoint(jumps)
	if checkpoint == nil {
		return d, jumps
	}
	d.voters, d.instances[jump.instance] = jump.voters, jump.instanceResult
	d.setBase(checkpoint)
	return d, nil
}

// closeInstance records the outcome of an instance, and applies it to the voters, the takeovers and the base.
func (d *decisions) closeInstance(i uint32, result instanceResult) {
	d.instances[i] = result
	d.applyDecision(result.value)

	switch v := result.value; {
	case result.forced: // forcedTakeovers finds the takeover later
	case v.Op == OpTake:
		d.decidedTakeovers = append(d.decidedTakeovers, Takeover{From: v.Hosts[0], To: v.Hosts[1], ID: decidedID(i)})
	case v.Op == OpBase && v.Digest.IsCheckpoint():
		// This checkpoint is unreadable, or latestCheckpoint would have chosen it.
		d.checkpointUnread = d.checkpointsAllowed
	case v.Op == OpBase && !d.HasCheckpoint():
		if b := d.findBase(i, v); b != nil {
			d.setBase(b)
		}
	}
}

// setBase makes b the base. Its takeovers replace those found so far, and count as complete, even in a later
// replay.
func (d *decisions) setBase(b *Base) {
	d.base, d.decidedTakeovers, d.checkpointUnread = b, slices.Clone(b.Takeovers), false
	for _, t := range b.Takeovers {
		d.progress.completed[completion{t.To, t.ID}] = true
	}
}

// applyDecision carries out what the voters have decided. It changes who votes from now on, or records the seed hosts,
// which are the first owners of the range.
func (d *decisions) applyDecision(value Proposal) {
	voters := slices.Clone(d.voters)
	switch value.Op {
	case OpSeed:
		// Only the first seeding counts, and only in a mesh that waits for one.
		if d.seedHosts == nil && d.seedCount > 0 {
			d.seedHosts = value.Hosts
		}
	case OpAdd:
		for _, h := range value.Hosts {
			if !slices.Contains(voters, h) && len(voters) < MaxVoters {
				voters = append(voters, h)
			}
		}
	case OpDrop:
		voters = slices.DeleteFunc(voters, func(h HostID) bool { return slices.Contains(value.Hosts, h) })
	case OpTake:
		// Hosts[0] is taken over by Hosts[1], and loses its vote.
		voters = slices.DeleteFunc(voters, func(h HostID) bool { return h == value.Hosts[0] })
	}

	// The voter set must never be empty. The new owner succeeds a last voter that was taken over, and otherwise the
	// bootstrap host does.
	if len(voters) == 0 {
		voters = []HostID{d.creator}
		if value.Op == OpTake {
			voters = []HostID{value.Hosts[1]}
		}
	}

	slices.SortFunc(voters, HostID.Compare)
	d.voters = voters
}

// compareForce orders the forced takeovers of one instance.
func compareForce(a, b Fact) int {
	return cmp.Or(a.By.Compare(b.By), a.Vote.Value.Hosts[0].Compare(b.Vote.Value.Hosts[0]))
}

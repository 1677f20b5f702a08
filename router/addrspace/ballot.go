package addrspace

import (
	"math/rand/v2"
	"time"

	"weft/ipam"
	"weft/peer"
)

// Each ballot is a permanent oplog entry, so ballots back off exponentially: up to about an hour while they go
// unanswered, and up to two minutes otherwise, or if there is something new to propose.
const (
	maxAnsweredDoublings = 8
	maxSilentDoublings   = 13
)

// ballotBackoff returns the delay after n ballots without a decision. Jitter keeps two proposers from preempting each
// other indefinitely.
func ballotBackoff(n int) time.Duration {
	return 400*time.Millisecond<<min(n, maxSilentDoublings) + rand.N(800*time.Millisecond)
}

// ballotRTTAllowance returns the time to add to ballotBackoff on a slow path. A ballot takes two round trips, and the
// jitter must be longer than that to separate two proposers.
func ballotRTTAllowance(rtt time.Duration) time.Duration { return 3*rtt + rand.N(4*rtt+1) }

// proposer holds the takeovers that this host proposes, and paces their ballots. Manager.mu guards it.
type proposer struct {
	queued           map[peer.ID]proposal // dead hosts whose space is to be taken over
	lastDeadHost     peer.ID              // of the last ballot for a takeover
	instance         uint32               // the Paxos instance of the ballots
	failedBallots    int                  // number of failed ballots; see ballotBackoff
	votesHeard       int                  // number of votes by other hosts at the last check
	rtt              time.Duration        // to the slowest voter
	nextBallotAt     time.Time            // when the next ballot may begin
	backoffSkippedAt time.Time            // when another host's request last reset the backoff
}

// startBallotIfDue starts a ballot if this host has something to propose and its pause is over. A ballot is one attempt
// to get a proposal decided by the voters. Only the bookkeeping happens here: if started is true, the caller writes the
// vote.
//
// Each ballot takes room in the oplog, so the pause doubles until there is a decision. A ballot is counted as failed in
// advance, and wait is the pause before the next one.
func (p *proposer) startBallotIfDue(
	ledger *ipam.Ledger, env ipam.Inputs, now time.Time,
) (wait time.Duration, started bool) {
	if !ledger.HasProposal(env) {
		return 0, false
	}

	// A new instance of Paxos means that the voters have made a decision, so the earlier failures no longer count.
	if instance := ledger.Instance(); instance != p.instance {
		p.instance = instance
		p.resetBackoff()
	}

	// A ballot has a fresh chance if another voter has voted since the last call, or the proposal has not been tried
	// yet. Then cut the pause back, to one that has doubled at most maxAnsweredDoublings times.
	if peerVotes := ledger.PeerVoteCount(); peerVotes != p.votesHeard || ledger.HasNewProposal(env) {
		p.votesHeard, p.failedBallots = peerVotes, min(p.failedBallots, maxAnsweredDoublings)
		if limit := now.Add(ballotBackoff(maxAnsweredDoublings)); limit.Before(p.nextBallotAt) {
			p.nextBallotAt = limit
		}
	}

	// Without a reachable quorum, a ballot would only fill the oplog.
	if now.Before(p.nextBallotAt) || !ipam.MajorityOf(ledger.Voters(), env.Alive) {
		return 0, false
	}

	wait = ballotBackoff(p.failedBallots) + ballotRTTAllowance(p.rtt)
	p.failedBallots++

	// Note which dead host the ballot is about, so that nextTakeover can take turns between several. The Hosts of a
	// takeover are the dead host and the new owner.
	if env.RequestedTakeover.Op == ipam.OpTake {
		p.lastDeadHost = peer.ID(env.RequestedTakeover.Hosts[0])
		if takeover, ok := p.queued[p.lastDeadHost]; ok {
			takeover.ballotCount++
			p.queued[p.lastDeadHost] = takeover
		}
	}
	p.nextBallotAt = now.Add(wait)
	return wait, true
}

// resetBackoff lets the next ballot start immediately.
func (p *proposer) resetBackoff() { p.failedBallots, p.nextBallotAt = 0, time.Time{} }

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
	queued        map[peer.ID]proposal // dead hosts whose space is to be taken over
	lastSubject   peer.ID              // the subject of the last ballot
	instance      uint32               // the Paxos instance of the ballots
	failedBallots int                  // number of failed ballots; see ballotBackoff
	votesHeard    int                  // number of votes by other hosts at the last check
	rtt           time.Duration        // to the slowest voter
	nextBallotAt  time.Time            // when the next ballot may begin
	hurriedAt     time.Time            // when another host's request last reset the backoff
}

// startBallotIfDue reports whether this host starts a ballot now. If so, it counts the ballot as failed in advance, and
// returns the delay before the next one.
func (p *proposer) startBallotIfDue(
	ledger *ipam.Ledger, env ipam.Inputs, now time.Time,
) (wait time.Duration, started bool) {
	if !ledger.HasProposal(env) {
		return 0, false
	}

	// The last instance has been decided, so its failures no longer count.
	if i := ledger.Instance(); i != p.instance {
		p.instance = i
		p.resetBackoff()
	}

	// If other voters answer, or the subject is new, a ballot has a chance, so the shorter limit applies to the
	// backoff.
	if n := ledger.PeerVoteCount(); n != p.votesHeard || ledger.HasNewProposal(env) {
		p.votesHeard, p.failedBallots = n, min(p.failedBallots, maxAnsweredDoublings)
		if latest := now.Add(ballotBackoff(maxAnsweredDoublings)); latest.Before(p.nextBallotAt) {
			p.nextBallotAt = latest
		}
	}

	// Without a reachable quorum, a ballot would only fill the oplog.
	if now.Before(p.nextBallotAt) || !ipam.MajorityOf(ledger.Voters(), env.Alive) {
		return 0, false
	}

	wait = ballotBackoff(p.failedBallots) + ballotRTTAllowance(p.rtt)
	p.failedBallots++
	// Count the ballots of each takeover, so that nextTakeover can take turns between them.
	if env.RequestedTakeover.Op == ipam.OpTake {
		p.lastSubject = peer.ID(env.RequestedTakeover.Hosts[0])
		if takeover, ok := p.queued[p.lastSubject]; ok {
			takeover.ballotCount++
			p.queued[p.lastSubject] = takeover
		}
	}
	p.nextBallotAt = now.Add(wait)
	return wait, true
}

// resetBackoff lets the next ballot start immediately.
func (p *proposer) resetBackoff() { p.failedBallots, p.nextBallotAt = 0, time.Time{} }

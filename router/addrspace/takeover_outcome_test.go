package addrspace

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api/routerclient"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// `weft rmpeer` reports what has become of the dead host's addresses, and waits only while that can change.
func TestRemovalReportsItsOutcome(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		none, toSelf, toOther := threeOwners(), threeOwners(takeoverVote(1, 2, 1)), threeOwners(takeoverVote(1, 2, 3))
		returned := append(completedBy(3, toOther), seen(2, 3)...)
		const patient = completionTimeout + confirmationDelay
		for name, c := range map[string]struct {
			before, after []ipam.Fact
			dead, third   mesh.Liveness
			took          time.Duration
			err           string
			forced        bool
		}{
			"it completes":                   {none, completedBy(1, toSelf), mesh.Failed, mesh.Alive, 0, "", false},
			"another host wins":              {none, toOther, mesh.Failed, mesh.Alive, 0, "host3 took over from host2 at the same time", false},
			"another takes an evicted host":  {none, completedBy(3, toOther), mesh.Evicted, mesh.Alive, 0, "", false},
			"nothing is decided":             {none, none, mesh.Failed, mesh.Alive, takeoverTimeout, "1 of the 1 voters must consider host2 dead", false},
			"an old takeover does not count": {returned, returned, mesh.Failed, mesh.Alive, takeoverTimeout, "voters must consider host2 dead", false},
			"a live host does not confirm":   {none, toSelf, mesh.Failed, mesh.Alive, takeoverTimeout + patient, "decided but not complete yet: waiting for confirmation from host3", false},
			"an absent host cannot confirm":  {none, toSelf, mesh.Failed, mesh.Stopped, takeoverTimeout, "decided but not complete yet: host3 may have received grants", false},
			"repeated":                       {completedBy(1, toSelf), nil, mesh.Failed, mesh.Alive, 0, "", false},
			"repeated after force":           {completedBy(1, threeOwners(forcedBy(1, 2))), nil, mesh.Failed, mesh.Alive, 0, "", true},
			"completed by another":           {completedBy(3, toOther), nil, mesh.Failed, mesh.Alive, 0, "host3 took over from host2 already", false},
			"pending on an absent host":      {toOther, nil, mesh.Evicted, mesh.Stopped, completionTimeout, "host3 cannot take over from host2 yet: host3 is itself unreachable", false},
			"forced by another, and pending": {threeOwners(forcedBy(3, 2)), nil, mesh.Failed, mesh.Alive, completionTimeout, "yet: the new owner has not accepted the space yet", false},
			"it is alive":                    {none, nil, mesh.Alive, mesh.Alive, 0, "host2 is alive", false},
		} {
			sp.sees(c.before, c.dead, c.third)
			var got routerclient.RemovedPeer
			began, ended := time.Now(), make(chan error)
			go func() {
				var err error
				got, err = sp.RemovePeer(t.Context(), "host2", false)
				ended <- err
			}()
			if c.after != nil {
				sp.sees(c.after, c.dead, c.third)
			}

			if err := <-ended; err != nil || c.err != "" {
				wantParts(t, name, plain(err), c.err)
				wantEqual(t, name+": success", c.err == "", false)
			} else {
				wantEqual(t, name, got, routerclient.RemovedPeer{Peer: peer.ID{2}.String(), Nickname: "host2", IPs: 1 << 16, Forced: c.forced})
			}
			wantEqual(t, name+": the wait", time.Since(began), c.took)
			wantEqual(t, name+": proposals left", len(sp.proposer.queued), 0)
		}
		wantParts(t, "the log", sp.log.String(), "took over the addresses of a dead host", "addresses=65536")
	})
}

// The operator's command starts a ballot at once, however long the backoff has grown.
func TestRemovalEndsTheBackoff(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(), mesh.Failed, mesh.Alive)
		sp.proposer.failedBallots, sp.proposer.nextBallotAt = 9, time.Now().Add(time.Hour)
		wantEqual(t, "the proposal", sp.newRemoval(v, *v.host(2), false).start(t.Context(), v, false), nil)
		if p := sp.proposer; p.failedBallots != 0 || !p.nextBallotAt.IsZero() || sp.pokes.Load() != 1 {
			t.Errorf("the proposer is %+v after %d requests to reconcile", p, sp.pokes.Load())
		}
		wantHosts(t, "the takeover", sp.env(v).RequestedTakeover.Hosts, 2, 1)
	})
}

// A host whose record is gone is still known by its ID, for as long as the ledger names it.
func TestForgottenHostIsRemovedByID(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.sees(completedBy(1, threeOwners(takeoverVote(1, 3, 1))), mesh.Alive)
		got, err := sp.RemovePeer(t.Context(), peer.ID{3}.String(), false)
		wantEqual(t, "the error", err, nil)
		wantEqual(t, "the result", got, routerclient.RemovedPeer{Peer: peer.ID{3}.String(), IPs: 1 << 16})
	})
}

// After a partial success, `weft rmpeer --dead` lists the removed hosts beside the failure.
func TestRemoveDeadReportsPartialSuccess(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		first := threeOwners(takeoverVote(1, 2, 1))
		both := threeOwners(takeoverVote(1, 2, 1), takeoverVote(2, 3, 1))
		for name, c := range map[string]struct {
			after         []ipam.Fact
			removed       int
			failure, hint string
			took          time.Duration
		}{
			"both":                  {completedBy(1, both), 2, "", "", 0},
			"the second undecided":  {completedBy(1, first), 1, "must consider host3 dead", "weft rmpeer host3", takeoverTimeout},
			"the second incomplete": {append(completedBy(1, first), takeoverVote(2, 3, 1)), 1, "from host3 is decided but not complete", "in a moment", takeoverTimeout + completionTimeout},
		} {
			sp.sees(threeOwners(), mesh.Failed, mesh.Failed)
			began, ended := time.Now(), make(chan routerclient.RemovedPeers)
			go func() { ended <- must(sp.RemoveDead(t.Context(), 0, false)) }()
			// The second takeover is decided only after the command has proposed it.
			sp.sees(completedBy(1, first), mesh.Failed, mesh.Failed)
			sp.sees(c.after, mesh.Failed, mesh.Failed)

			got := <-ended
			wantEqual(t, name+": removed hosts", len(got.Removed), c.removed)
			for _, r := range got.Removed {
				wantEqual(t, name+": addresses", r.IPs, 1<<16)
			}
			wantEqual(t, name+": success", got.Error == "", c.failure == "")
			wantParts(t, name, plain(got.Error), c.failure)
			wantParts(t, name, got.Hint, c.hint)
			wantEqual(t, name+": the wait", time.Since(began), c.took)
			wantEqual(t, name+": proposals left", len(sp.proposer.queued), 0)
		}

		sp.sees(threeOwners(), mesh.Failed, mesh.Alive)
		sp.sleep(time.Hour)
		wantEqual[error](t, "after a suspend", errorOf(sp.RemoveDead(t.Context(), 0, true)), errUnconfirmed)
	})
}

// Only failed hosts are dead. Voters come first, and then the host that has been absent longest.
func TestDeadHostsAreListedInOrder(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(addedVoters(4)), mesh.Failed, mesh.Unseen, mesh.Failed, mesh.Stopped, mesh.Evicted, mesh.Failed, mesh.Failed)
		v.Folded.Gone[peer.ID{7}], v.removed[ipam.HostID{8}] = true, true
		sp.presence.recordLiveness(v.State)
		sp.presence.lastUpAt[peer.ID{2}] = time.Now().Add(-5 * time.Minute)
		sp.presence.lastUpAt[peer.ID{4}] = time.Now().Add(-2 * time.Minute)

		list := func(olderThan time.Duration) (out []routerclient.DeadPeer) {
			for _, d := range must(sp.DeadHosts(olderThan)) {
				out = append(out, d.DeadPeer)
			}
			return out
		}
		dead := func(n byte, seconds int64) routerclient.DeadPeer {
			return routerclient.DeadPeer{Peer: peer.ID{n}.String(), Nickname: v.host(n).Record.Nickname, Seconds: seconds}
		}
		want := []routerclient.DeadPeer{dead(4, 120), dead(3, 3600), dead(2, 300)}
		wantPlain(t, "all", list(0), plain(want))
		wantPlain(t, "five minutes", list(5*time.Minute), plain(want[1:]))
	})
}

// Nothing is proposed that could not be completed for lack of room in the oplog.
func TestRemovalsWithoutRoomAreRefused(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		facts := slices.Concat(seededFacts(scatteredBlocks(32, 300)...), given(3, scatteredBlocks(34, 200)...))
		v, ctx := sp.sees(facts, mesh.Failed, mesh.Failed), t.Context()
		v.setLogLength(1, maxLogToRemove-299)
		for what, err := range map[string]error{
			"the large host":           errorOf(sp.RemovePeer(ctx, "host2", false)),
			"the large host, by force": errorOf(sp.RemovePeer(ctx, "host2", true)),
			"a host that waits for it": errorOf(sp.RemovePeer(ctx, "host3", false)),
			"all":                      errorOf(sp.RemoveDead(ctx, 0, false)),
			"all, by force":            errorOf(sp.RemoveDead(ctx, 0, true)),
		} {
			wantParts(t, what, plain(err), "host2 owns 300 separate ranges, but this host's oplog only has room for 299")
		}

		// Each fits alone, but not beside a command that is still running.
		v.setLogLength(1, maxLogToRemove-400)
		sp.proposer.queued[peer.ID{2}] = proposal{}
		wantError(t, "beside another", errorOf(sp.RemovePeer(ctx, "host3", false)), "no room beside the 300")
		wantError(t, "beside another", errorOf(sp.decideRemoval(ctx, peer.ID{3}, false)), "no room beside the 300")
		sp.proposer.queued[peer.ID{2}] = proposal{newOwner: peer.ID{9}}
		wantEqual(t, "beside a peer's request", sp.budgetLocked(v).fitsTakeover(ipam.HostID{3}), true)

		v.longestLog = maxLogToRemove - 9
		wantError(t, "room for one vote", errorOf(sp.RemoveDead(ctx, 0, false)), "2 hosts are dead, but the oplog only has room to remove 1")
		v.longestLog = maxLogToRemove - 4
		wantError(t, "no room for force", errorOf(sp.RemoveDead(ctx, 0, true)), "no room for further removals")
	})
}

// A host's budget covers its pending takeovers, with the blocks that their dead hosts were due to receive.
func TestBudgetCoversPendingTakeovers(t *testing.T) {
	facts := slices.Concat(seededFacts(scatteredBlocks(32, 200)...), given(3, scatteredBlocks(34, 100)...),
		given(4, scatteredBlocks(36, 150)...), []ipam.Fact{takeoverVote(1, 2, 3), takeoverVote(2, 3, 1)})
	v := editableView(facts, mesh.Failed, mesh.Failed, mesh.Failed, mesh.Failed, mesh.Stopped)
	v.Folded.Gone[peer.ID{6}] = true
	fits := func(free int) bool {
		v.setLogLength(1, maxLogToRemove-free)
		return v.ownBudget().fitsTakeover(ipam.HostID{4})
	}

	// Two hosts are absent, and one takeover is to be completed.
	overhead := 2*entriesToDecide + 1
	wantEqual(t, "just enough room", fits(450+overhead), true)
	wantEqual(t, "one entry short", fits(449+overhead), false)
	wantEqual(t, "sparing what is not owed", v.ownBudget().canSpare(149), true)
	wantEqual(t, "sparing more", v.ownBudget().canSpare(150), false)
	wantEqual(t, "another host's debt", v.budgetOf(ipam.HostID{5}).owedBlocks, 0)
	wantEqual(t, "notices, with a host that does not fit", len(v.roomNotice(inputsOf(v))), 1)
	wantParts(t, "the notice", plain(v.roomNotice(inputsOf(v))), "room for the ranges of host4", "weft rmpeer host4", "not host5")

	v.host(5).Liveness = mesh.Alive
	overhead -= entriesToDecide + lastTakeoverMargin
	wantEqual(t, "the last one, within the margin", fits(450+overhead), true)
	wantEqual(t, "notices, if all fit", len(v.roomNotice(inputsOf(v))), 0)
	wantEqual(t, "the last one, past the margin", fits(449+overhead), false)
}

// A peer's request for a takeover lasts for takeoverTimeout after it was last made, and rarely skips the backoff.
func TestPeerRequestsForTakeoversExpire(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(), mesh.Failed, mesh.Alive)
		dead := peer.ID{2}
		skipsBackoff := func() bool {
			sp.proposer.failedBallots = 5
			wantEqual(t, "the request", sp.proposeFor(peer.ID{3}, dead[:]), nil)
			return sp.proposer.failedBallots == 0
		}
		proposedAfter := func(d time.Duration) []ipam.HostID {
			time.Sleep(d)
			synctest.Wait()
			return sp.env(v).RequestedTakeover.Hosts
		}

		wantEqual(t, "the first request skips the backoff", skipsBackoff(), true)
		wantEqual(t, "requests to reconcile", sp.pokes.Load(), 1)
		sp.newRemoval(v, *v.host(2), false).withdrawProposal()
		wantHosts(t, "after the operator gave up", proposedAfter(takeoverTimeout/2), 2, 3)
		wantEqual(t, "a renewal skips it", skipsBackoff(), false)
		wantHosts(t, "after the first timeout", proposedAfter(takeoverTimeout/2), 2, 3)
		wantHosts(t, "after the second", proposedAfter(takeoverTimeout/2))
		wantEqual(t, "a new request within a minute skips it", skipsBackoff(), false)
		proposedAfter(time.Minute - 3*takeoverTimeout/2)
		wantEqual(t, "a new request after a minute skips it", skipsBackoff(), true)

		sp.sees(threeOwners(takeoverVote(1, 2, 1)), mesh.Failed, mesh.Alive)
		wantPlain(t, "after the decision", sp.proposeFor(peer.ID{3}, dead[:]), "host2 was taken over already")
		wantEqual(t, "requests left", len(sp.proposer.queued), 0)
	})
}

// A host that does not vote passes on the voters' reasons, and keeps no proposal that they have refused.
func TestRefusalOfAVoterIsPassedOn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		v := must(second.currentRing())
		r := second.newRemoval(v, mesh.Host{ID: peer.ID{9}}, false)
		first.replies(nil, errors.New("too busy"))
		wantParts(t, "refused", plain(r.start(t.Context(), v, false)), first.opts.ID.String(), "too busy", "try again in a minute")
		wantEqual(t, "proposals left", len(second.proposer.queued), 0)

		first.replies(nil, nil)
		wantEqual(t, "agreed", r.start(t.Context(), v, false), nil)
		wantEqual(t, "proposals that reserve room", len(second.proposer.queued), 1)
	})
}

// A long backoff is cut for a proposal that has not been tried, and ends with each decision.
func TestBackoffYieldsToNewProposals(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(), mesh.Failed, mesh.Alive)
		p, now := &sp.proposer, time.Now()
		p.queued[peer.ID{2}] = proposal{}
		p.instance, p.failedBallots, p.nextBallotAt = v.Ledger.Instance(), maxSilentDoublings, now.Add(time.Hour)
		env := sp.env(v)

		if _, started := p.startBallotIfDue(v.Ledger, env, now); started || p.nextBallotAt.Sub(now) > 2*time.Minute {
			t.Errorf("started: %t, and the next ballot is due in %v; want a pause of two minutes", started, p.nextBallotAt.Sub(now))
		}
		wantEqual(t, "failures that still count", p.failedBallots, maxAnsweredDoublings)

		p.instance, p.rtt = 0, 10*time.Second
		pause, started := p.startBallotIfDue(v.Ledger, env, now)
		if !started || pause < 3*p.rtt || pause > 8*p.rtt || !p.nextBallotAt.Equal(now.Add(pause)) {
			t.Errorf("after a decision: started: %t, with a pause of %v; want several round trips", started, pause)
		}
		wantEqual(t, "failures since", p.failedBallots, 1)
		wantEqual(t, "the instance", p.instance, v.Ledger.Instance())
		wantEqual(t, "the subject", p.lastDeadHost, peer.ID{2})
		wantEqual(t, "its ballots", p.queued[peer.ID{2}].ballotCount, 1)
	})
}

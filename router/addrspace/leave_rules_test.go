package addrspace

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// A leaving host prefers permanent hosts as recipients, and among them the largest owner.
func TestRecipientsAreRanked(t *testing.T) {
	facts := slices.Concat(threeOwners(), given(4, pfx("10.36.0.0/14")), given(5, pfx("10.40.0.0/13")))
	v := editableView(facts, mesh.Alive, mesh.Failed, mesh.Alive, mesh.Alive, mesh.Stopped, mesh.Failed, mesh.Alive)
	v.setEphemeral(5, time.Hour)
	v.Folded.Gone[peer.ID{6}], v.removed = true, map[ipam.HostID]bool{{7}: true, {8}: true}
	var ranked []peer.ID
	for _, h := range v.otherMembers() {
		ranked = append(ranked, h.ID)
	}
	wantHosts(t, "recipients", ranked, 4, 2, 3, 8, 5)
}

// A handover starts only if the oplogs can take it, now or after a compaction that is sure to come.
func TestWhenAHandoverMayStart(t *testing.T) {
	for name, c := range map[string]struct {
		voters          mesh.Liveness // of hosts 3 and 4
		long            byte          // the host with the long oplog
		entries, blocks int
		want            bool
	}{
		"nothing to hand over":             {mesh.Failed, 2, maxLogToAccept + 1, 0, true},
		"one batch, with a quorum":         {mesh.Alive, 2, maxLogToAccept, maxBatch, true},
		"one batch that just fits":         {mesh.Failed, 2, maxLogToAccept - 30, 10, true},
		"one batch that does not":          {mesh.Failed, 2, maxLogToAccept - 29, 10, false},
		"several that just fit":            {mesh.Alive, 3, maxLogForBatch, maxBatch + 1, true},
		"several, beside a long oplog":     {mesh.Alive, 3, maxLogForBatch + 1, maxBatch + 1, false},
		"several, beside an absent host's": {mesh.Failed, 3, maxLogForBatch + 1, maxBatch + 1, true},
	} {
		v := editableView(threeOwners(addedVoters(3, 4)), mesh.Alive, c.voters, c.voters)
		v.setLogLength(c.long, c.entries)
		wantEqual(t, name, v.mayStartHandover(peer.ID{2}, c.blocks), c.want)
	}
}

// A handover for which no room comes ends before it has granted anything.
func TestHandoverWithoutRoomStalls(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(append(seededFacts(pfx("10.40.0.0/13")), addedVoters(3, 4)), mesh.Alive, mesh.Failed, mesh.Failed)
		v.setLogLength(2, maxLogToAccept)
		r := must(sp.BeginReset(t.Context(), false))
		wantEqual[error](t, "a second reset", errorOf(sp.BeginReset(t.Context(), true)), errResetting)
		wantEqual[error](t, "a handover to this host", sp.promiseToAccept(peer.ID{2}), errResetting)
		wantPlain(t, "the handover", r.Finish(t.Context(), peer.ID{2}), "the handover stalled with 1 ranges left, which `weft rmpeer host1` reclaims")
		wantEqual(t, "the last grant", sp.LastGrant(), ipam.Grant{})
	})
}

// Waiting grants are accepted one batch at a time, and a backlog only while the oplog has room.
func TestWaitingGrantsAreAcceptedInBatches(t *testing.T) {
	facts := seededFacts(pfx("10.32.0.0/15"))
	for _, p := range scatteredBlocks(32, maxBatch+1) {
		g := ipam.Grant{Prefix: p, From: ipam.HostID{2}, To: ipam.HostID{1}, Version: 3}
		facts = append(facts, ipam.Fact{By: g.From, Kind: ipam.FactGrant, Grant: g})
	}
	due := func(facts []ipam.Fact, entries int) int {
		v := editableView(facts, mesh.Alive)
		v.setLogLength(1, entries)
		return len(v.dueGrants())
	}
	wantEqual(t, "a backlog", due(facts, maxLogForBatch), maxBatch)
	wantEqual(t, "a backlog without room", due(facts, maxLogForBatch+1), 0)
	wantEqual(t, "one batch", due(facts[:len(facts)-1], maxLogForBatch+1), maxBatch)

	owing := slices.Concat(facts[:4], given(3, scatteredBlocks(34, 300)...), []ipam.Fact{takeoverVote(1, 3, 1)})
	wantEqual(t, "beside a takeover", due(owing, maxLogToRemove-301-entriesToAccept), 1)
	wantEqual(t, "in the room of a takeover", due(owing, maxLogToRemove-300-entriesToAccept), 0)
}

// A leaving host learns why no host accepts its space, and whether its only batch has arrived.
func TestRefusedHandoverIsReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		second.replies(nil, errors.New("too busy"))
		r := must(first.BeginReset(t.Context(), true))
		wantParts(t, "the search", errorOf(r.FindRecipient(t.Context())), second.opts.ID.String(), "too busy")
		wantError(t, "the batch", r.handOverBatches(t.Context(), second.opts.ID), "too busy")
		wantEqual(t, "the last grant", first.LastGrant().To, ipam.HostID(second.opts.ID))
		wantEqual(t, "with nothing left", r.handOverBatches(t.Context(), second.opts.ID), nil)
		wantEqual(t, "the recipient of nothing", must(r.FindRecipient(t.Context())), peer.ID{})
	})
}

// A reset is refused until the last promise expires, and promises are dropped after their cooldown.
func TestRefusalNamesTheLastPromise(t *testing.T) {
	ps, now := promises{}, time.Now()
	wantEqual(t, "the first", ps.makeOrRenew(peer.ID{2}, now, 5*time.Second), nil)
	wantEqual(t, "the second", ps.makeOrRenew(peer.ID{3}, now, 9*time.Second), nil)
	ps.prolong(peer.ID{4}, now) // it has no promise
	wantParts(t, "both", plain(ps.checkNonePending(now)), "host host3 is being reset", "again in 9s")
	wantEqual(t, "expired", ps.checkNonePending(now.Add(9*time.Second)), nil)
	wantError(t, "a late renewal", ps.makeOrRenew(peer.ID{2}, now.Add(promiseDuration), time.Second), "try again in 45s")
	wantEqual(t, "after the cooldown", ps.makeOrRenew(peer.ID{2}, now.Add(promiseCooldown), 0), nil)
	wantEqual(t, "expired again", ps.checkNonePending(now.Add(promiseCooldown)), nil)
	wantEqual(t, "promises left", len(ps), 1)
}

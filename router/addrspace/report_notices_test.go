package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/api/report"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// The IPAM line of `weft status` names the most basic obstacle, with its code and its remedy.
func TestStatusNamesTheObstacle(t *testing.T) {
	seeded, blocked := editableView(threeOwners()), blockage{"why", "how"}
	named := func(creator byte) *ringView {
		return numberedView(creator, []ipam.Fact{{By: ipam.HostID{creator}, Kind: ipam.FactInit, SeedCount: 2, Named: true}}, mesh.Alive)
	}
	const exhausted = "waiting for IP(s) to become available"
	for _, c := range []struct {
		in   statusInputs
		ring *ringView
		init string
		want report.IPAMState
	}{
		{statusInputs{hasSpace: true}, seeded, "", report.IPAMState{Code: report.IPAMReady, Message: "ready"}},
		{statusInputs{hasSpace: true}, seeded, "observer", report.IPAMState{Code: report.IPAMReady, Message: "ready"}},
		{statusInputs{}, seeded, "", report.IPAMState{Code: report.IPAMPriming, Message: "priming"}},
		{statusInputs{}, seeded, "observer", report.IPAMState{Code: report.IPAMIdle, Message: "idle"}},
		{statusInputs{priming: true}, seeded, "observer", report.IPAMState{Code: report.IPAMPriming, Message: "priming"}},
		{statusInputs{waiting: true, otherReachable: true}, seeded, "", report.IPAMState{Code: report.IPAMExhausted, Message: exhausted}},
		{statusInputs{waiting: true, hasSpace: true, ownersBlockage: blocked}, seeded, "", report.IPAMState{Code: report.IPAMOwnersUnreachable, Message: exhausted + " - why", Hint: "how"}},
		{statusInputs{waiting: true, hasSpace: true, keptFor: []netip.Prefix{partOfIt}}, seeded, "", report.IPAMState{Code: report.IPAMExhausted, Message: exhausted + " - this host's remaining addresses are reserved for the subnets 10.33.0.0/16"}},
		{statusInputs{waiting: true}, seeded, "", report.IPAMState{Code: report.IPAMOwnersUnreachable, Message: "all IP ranges owned by unreachable peers", Hint: "use 'rmpeer' if they are dead"}},
		{statusInputs{waiting: true, ownersBlockage: blocked}, seeded, "", report.IPAMState{Code: report.IPAMOwnersUnreachable, Message: "all IP ranges owned by unreachable peers - why", Hint: "how"}},
		{statusInputs{staleBlockage: blocked}, seeded, "", report.IPAMState{Code: report.IPAMAwaitingPeer, Message: "waiting to hear from another host, because this host's state may be stale - why", Hint: "how"}},
		{statusInputs{staleBlockage: blocked, adoptionErr: errors.New("no Docker")}, seeded, "", report.IPAMState{Code: report.IPAMUnknownContainers, Message: "waiting: no Docker"}},
		{statusInputs{}, named(1), "seed=host1,host2", report.IPAMState{Code: report.IPAMAwaitingSeeds, Message: "awaiting the seed hosts"}},
		{statusInputs{}, named(1), "seed=host1,db", report.IPAMState{Code: report.IPAMAwaitingSeeds, Message: "awaiting the seed hosts: db"}},
		{statusInputs{}, named(2), "", report.IPAMState{Code: report.IPAMAwaitingSeeds, Message: "awaiting the seed hosts named by host2"}},
		{statusInputs{}, numberedView(1, []ipam.Fact{{By: ipam.HostID{1}, Kind: ipam.FactInit, SeedCount: 3}, {By: ipam.HostID{1}, Kind: ipam.FactCandidacy, Serial: 1}}), "", report.IPAMState{Code: report.IPAMAwaitingConsensus, Message: "awaiting consensus (quorum: 2, known: 1)"}},
	} {
		got := c.in.ipamState(c.ring, must(ParseInit(c.init)))
		got.Message = plain(got.Message)
		wantEqual(t, plain(c.in)+c.init, got, c.want)
	}
}

// `weft status ipam` lists the owners, with this host first, and whatever is unusual about the ring.
func TestReportDescribesTheRing(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(addedVoters(2, 3)), mesh.Failed, mesh.Alive)
		v.host(1).Record.Nickname, v.host(3).Record.Nickname = "web", "db"
		if _, _, err := sp.tryAllocate("c", wholeRange); err != nil {
			t.Fatal(err)
		}

		rep := sp.Report()
		wantPlain(t, "the owners", rep.Owners, plain([]report.Owner{
			{ID: "host1", Nickname: "web", IPs: 14 << 16, Percent: 87.5, Active: 1, Reachable: true},
			{ID: "host3", Nickname: "db", IPs: 1 << 16, Percent: 6.25, Active: -1, Reachable: true},
			{ID: "host2", Nickname: "host2", IPs: 1 << 16, Percent: 6.25, Active: -1},
		}))
		wantPlain(t, "the rest", []any{rep.Range, rep.DefaultSubnet, rep.Electors, rep.ReachableElectors, rep.Conflicts, rep.Takeovers},
			"[10.32.0.0/12 10.32.0.0/12 [host1(web) host2 host3(db)] 2 [] []]")
		wantPlain(t, "the limits", rep.Limits[3:], plain([]report.Limit{
			{Name: report.LimitHosts, Used: 3, Max: 4096}, {Name: report.LimitDecisions, Used: 1, Max: ipam.MaxInstance},
		}))

		sp.sees(threeOwners(given(3, partOfIt)...), mesh.Alive, mesh.Alive)
		wantParts(t, "a double grant", plain(sp.Report().Conflicts), "host1 has granted 10.33.0.0/16 both to")
	})
}

// Status warns of the quorum only if absent voters have used up its margin.
func TestQuorumNoticeFollowsTheMargin(t *testing.T) {
	const alive, failed = mesh.Alive, mesh.Failed
	for _, c := range []struct {
		others        []mesh.Liveness
		message, hint string
	}{
		{[]mesh.Liveness{alive, alive, alive, failed}, "", ""},
		{[]mesh.Liveness{alive, alive, failed, failed}, "is lost if one more voter fails: it needs 3 of 5 voters and has 3 (unreachable: host4, host5)", "host4 host5"},
		{[]mesh.Liveness{alive, failed, failed, failed}, "is lost, so dead hosts cannot be removed: it needs 3 of 5 voters and has 2 (unreachable: host3, host4, host5)", "--force host3 host4 host5"},
	} {
		v := editableView(threeOwners(addedVoters(2, 3, 4, 5)), c.others...)
		var want report.NoticeList
		if c.message != "" {
			want.Add(report.NoticeQuorumAtRisk, "the IPAM quorum "+c.message, "restart those hosts; if they are gone for good: weft rmpeer "+c.hint)
		}
		wantPlain(t, plain(c.others), v.quorumNotice(inputsOf(v)), plain(want))
	}
}

// A hint suggests --dead only for more hosts than it can name, and only if that would remove them all.
func TestHintsNameTheHostsToRemove(t *testing.T) {
	v := editableView(seededFacts(), slices.Repeat([]mesh.Liveness{mesh.Failed}, 9)...)
	absent := inputsOf(v).Hosts[1:]
	const firstEight = "weft rmpeer host2 host3 host4 host5 host6 host7 host8 host9"
	wantPlain(t, "eight", v.removeCommand(absent[:8]), firstEight)
	wantParts(t, "nine", v.removeCommand(absent), "weft rmpeer --dead --older-than 1m")
	v.host(10).Liveness = mesh.Stopped
	wantPlain(t, "nine, of which one was stopped", v.removeCommand(absent), firstEight)

	wantPlain(t, "two owners", v.reclaimHint(absent[:2], false), "restart or reconnect those hosts; if they are gone for good: weft rmpeer host2 host3")
	wantPlain(t, "unconfirmed", v.reclaimHint(absent[:1], true), "restart or reconnect that host; if it is gone for good: weft prime --alone && weft rmpeer host2")
}

// A limit is announced with its own remedy while it is near, and with the last resort once it is reached.
func TestEachLimitHasItsRemedy(t *testing.T) {
	for name, parts := range map[string][]string{
		report.LimitRemovals:     {"the list of removed hosts takes 75% of its room", "automatic removal stops", "run `weft reset`"},
		report.LimitVoterChanges: {"the history of voters takes 75% of its room", "automatic removal stops", "first host running"},
		report.LimitDecisions:    {"have made 30 of at most 40 decisions", "no host can be removed", "run `weft reset`"},
	} {
		near, reached := limitNotice(report.Limit{Name: name, Used: 30, Max: 40}), limitNotice(report.Limit{Name: name, Used: 40, Max: 40})
		wantParts(t, name, near, parts...)
		wantEqual(t, name, near.Code, report.NoticeLimitNear)
		wantEqual(t, name, reached, report.Notice{Code: report.NoticeLimitReached, Message: reached.Message, Hint: newMeshHint})
	}
}

// The backlog is announced from half of its room, with the absent hosts that hold up its compaction.
func TestBacklogIsAnnounced(t *testing.T) {
	v := editableView(seededFacts(), mesh.Alive)
	notices := func(entries int) []report.Notice {
		v.longestLog = entries
		return v.limitNotices(inputsOf(v))
	}
	wantEqual(t, "notices below half", len(notices(maxLogToAccept/2-5)), 0)
	wantParts(t, "half", notices(maxLogToAccept/2), "takes 50% of its room", "wait for the next compaction")
	wantEqual(t, "room for one removal", notices(maxLogToAccept - 5)[0].Code, report.NoticeRingNearlyFull)
	wantEqual(t, "room for none", notices(maxLogToAccept - 4)[0].Code, report.NoticeRemovalPaused)
	v.host(2).Liveness = mesh.Failed
	wantParts(t, "beside a dead host", notices(maxLogToAccept), "automatic removal is paused", "weft rmpeer host2")
	v.removed[ipam.HostID{2}] = true
	wantParts(t, "beside a removed host", notices(maxLogToAccept), "not rmpeer")
}

// Notices about takeovers are few, and omit those that complete without the operator.
func TestPendingNoticesNeedTheOperator(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(takeoverVote(1, 2, 1)), mesh.Failed, mesh.Failed)
		v.setFeatures(mesh.FeatureCheckpoint, 1, 2, 3)
		wantParts(t, "the checkpoint", plain(v.checkpointHint(sp.env(v))), "once host1 has taken over from host2: host3 may have received")
		v.setEphemeral(2, time.Hour)
		wantParts(t, "waiting for a permanent host", plain(v.pendingNotices(sp.env(v))), "host1 cannot take over from host2 yet: host3 may", "weft rmpeer host3")
		v.setEphemeral(3, time.Hour)
		wantEqual(t, "notices among ephemeral hosts", len(v.pendingNotices(sp.env(v))), 0)
		v.longestLog = maxLogToAccept
		wantEqual(t, "notices while automatic removal is paused", len(v.pendingNotices(sp.env(v))), 1)

		v = sp.sees(threeOwners(forcedBy(1, 2), forcedBy(1, 3), forcedBy(1, 4), forcedBy(1, 5)))
		v.setFeatures(mesh.FeatureCheckpoint, 1)
		wantEqual(t, "notices about four", len(v.pendingNotices(sp.env(v))), maxPendingNotices)
		wantParts(t, "the checkpoint, beside forced ones", v.checkpointHint(sp.env(v)), "wait for the voters")
	})
}

// A workload that has lost its address is reported with its own remedy, unless it needs none.
func TestLostAddressNamesItsRemedy(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.Restore([]ipam.Allocation{{Container: "web", Addr: pfx("10.32.0.9/12")}})
		v := sp.sees(completedBy(2, threeOwners(takeoverVote(1, 1, 2))), mesh.Alive, mesh.Alive)
		notices := func(recovery func(ipam.Allocation) string) []report.Notice {
			return sp.lostAddrNotices(v, func(s string) string { return "my-" + s }, recovery)
		}
		want := report.Notice{
			Code:    report.NoticeAddressLost,
			Message: "my-web is unreachable: its address 10.32.0.9 belongs to host2, which took over while this host was away",
			Hint:    "detach and attach it again",
		}
		wantPlain(t, "the notice", notices(reattach), plain([]report.Notice{want}))
		restart := func(al ipam.Allocation) string { return "restart " + al.Container }
		wantParts(t, "with a remedy", notices(restart), "restart web", "not detach")
		none := func(ipam.Allocation) string { return "" }
		wantEqual(t, "notices without one", len(notices(none)), 0)

		_, lost, _ := sp.Refresh()
		wantEqual(t, "lost addresses", len(lost), 1)
	})
}

// Only the bootstrap host's --ipalloc-init applies, so only other hosts are told that theirs is ignored.
func TestIgnoredInitIsAnnounced(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.opts.Init = must(ParseInit("consensus=3"))
		wantEqual(t, "notices on the bootstrap host", len(sp.Notices(nil, reattach)), 0)
		sp.adopts(numberedView(2, nil, mesh.Alive))
		wantParts(t, "on another host", sp.Notices(nil, reattach), "--ipalloc-init is ignored")
	})
}

// A timeout names the cause that blocks every attempt, in preference to the last attempt's error.
func TestTimeoutNamesTheDeepestCause(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		explain := func() string {
			return plain(sp.explainTimeout(context.DeadlineExceeded, partOfIt, fullError{partOfIt}))
		}
		sp.sees(threeOwners(), mesh.Alive, mesh.Alive)
		wantParts(t, "full", explain(), "10.33.0.0/16 is full", "remove a container")
		sp.sees(threeOwners(), mesh.Failed, mesh.Alive)
		wantParts(t, "an absent owner", explain(), "in 10.33.0.0/16 belong to host2, which", "weft rmpeer host2", "not is full")
		sp.sleep(time.Hour)
		wantEqual(t, "stale after a suspend", sp.MayBeStale(), true)
		sp.sees(threeOwners(), mesh.Failed, mesh.Alive) // the suspend has made the mesh rebuild its state
		wantParts(t, "stale", explain(), "may be stale: host3 seems to be up", "check that weft is running", "not host2")
		sp.Block(errors.New("no Docker"))
		wantParts(t, "blocked", explain(), "no Docker", "not stale")
	})
}

// A claim that fails says whether this host, the network or the owner is at fault.
func TestFailedClaimNamesTheFault(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.sees(threeOwners(), mesh.Alive, mesh.Failed)
		addr := pfx("10.33.0.9/12")
		explain := func(owner byte, requestErr error, mayWait bool) error {
			return sp.notGrantedError(ipam.HostID{owner}, addr, requestErr, mayWait)
		}
		wantEqual[error](t, "a reset", explain(2, errResetting, true), errResetting)
		wantEqual(t, "stale", explain(2, ipam.ErrMayBeStale, false), ipam.ErrMayBeStale)
		wantEqual(t, "it may wait", errors.Is(explain(2, errMoving, true), ipam.ErrNotReady), true)
		wantParts(t, "it has waited", plain(explain(2, errMoving, false)), "belongs to host2, and the request for it failed: the address is moving", "net:10.32.0.0/12")
		wantParts(t, "silent", plain(explain(2, errOwnerUnreachable, false)), "other hosts can reach", "not rmpeer")
		wantParts(t, "absent", plain(explain(3, errOwnerUnreachable, false)), "host3, which is unreachable", "weft rmpeer host3")
		wantParts(t, "in use", plain(explain(2, nil, true)), "did not release it")
		wantEqual(t, "a request to an absent owner", sp.requestFromOwner(t.Context(), peer.ID{3}, addr.Addr()), errOwnerUnreachable)
	})
}

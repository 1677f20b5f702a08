package addrspace

import (
	"slices"
	"testing"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

func where(hosts []ipam.HostID, is func(ipam.HostID) bool) []ipam.HostID {
	return slices.DeleteFunc(slices.Clone(hosts), func(o ipam.HostID) bool { return !is(o) })
}

// The ledger learns which hosts are members, and which of them are reachable, dead or too new to vote.
func TestInputsDescribeTheHosts(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.presence.startedAt, sp.memberSince = time.Now(), time.Now().Add(-7*24*time.Hour)
		facts := slices.Concat(threeOwners(), given(9, pfx("10.35.0.0/16"))) // host 9 has no record
		v := sp.sees(facts, mesh.Stopped, mesh.Failed, mesh.Evicted, mesh.Stopped, mesh.Unseen, mesh.Alive)
		v.Folded.Gone[peer.ID{5}] = true
		v.setLogLength(4, 1) // host 6 has no oplog, so it is half-joined
		sp.presence.recordLiveness(v.State)
		all := hostIDs(1, 2, 3, 4, 5, 6, 7, 9)

		env := sp.env(v)
		wantHosts(t, "members, the reachable ones last", env.Hosts, 2, 3, 4, 6, 1, 7)
		wantHosts(t, "alive", where(all, env.Alive), 1, 7)
		wantHosts(t, "dead at once", where(all, env.Dead), 4, 5)
		wantHosts(t, "reset", where(all, env.WasReset), 5)
		wantEqual(t, "a restarted host has just joined", env.NeverReached != nil, false)

		time.Sleep(deadAfter)
		sp.opts.Fresh, v.host(7).Liveness = true, mesh.Failed
		sp.presence.recordLiveness(v.State)
		env = sp.env(v)
		wantHosts(t, "members after a minute", env.Hosts, 2, 3, 4, 7, 1)
		wantHosts(t, "dead after a minute", where(all, env.Dead), 2, 3, 4, 5, 6, 9)
		wantHosts(t, "never reached", where(all, env.NeverReached), 2, 3, 4, 5, 6, 9)
		time.Sleep(deadAfter)
		wantEqual(t, "it has just joined after two minutes", sp.env(v).NeverReached != nil, false)

		time.Sleep(maxProbation - 2*deadAfter - time.Second)
		wantHosts(t, "on probation", where(hostIDs(1, 2), sp.env(v).OnProbation), 1, 2)
		time.Sleep(time.Second)
		wantHosts(t, "on probation after a day", where(hostIDs(1, 2), sp.env(v).OnProbation), 2)
	})
}

// The ledger learns what this host wants decided.
func TestInputsStateWhatIsWanted(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(), mesh.Alive, mesh.Alive)
		if env := sp.env(v); env.Leaving || env.AddressWanted || env.TwoHostMesh || env.Observer || env.BaseAt+env.TakeoversToKeep > 0 {
			t.Errorf("an idle host wants %+v", env)
		}

		sp.leaving, sp.recipient, sp.opts.Init = true, peer.ID{3}, must(ParseInit("seed=host3,host1,host8"))
		wantEqual(t, "leaving", sp.env(v).Leaving, true)
		wantEqual(t, "the recipient", sp.env(v).Recipient, ipam.HostID{3})
		wantHosts(t, "seeds", sp.env(v).Seeds, 1, 3)
		wantHosts(t, "seeds on another host", sp.env(numberedView(2, nil, mesh.Alive)).Seeds)

		sp.demand.peerAskedAt = time.Now()
		wantEqual(t, "a peer has asked", sp.env(v).AddressWanted, true)
		time.Sleep(3 * requestInterval)
		sp.adjustWaiters(1, 0)
		wantEqual(t, "its request has lapsed", sp.env(v).AddressWanted, false)
		time.Sleep(seedDelay)
		wantEqual(t, "a container has waited", sp.env(v).AddressWanted, true)
		time.Sleep(time.Second)
		wantEqual(t, "reconciliations, for the wait and for its seedDelay", sp.pokes.Load(), 2)
		sp.adjustWaiters(-1, 0)
		wantEqual(t, "it has given up", sp.env(v).AddressWanted, false)

		v.longestLog = longLog
		wantEqual(t, "a base for short oplogs", sp.env(v).BaseAt, 0)
		v.longestLog++
		wantEqual(t, "a base for a long oplog", sp.env(v).BaseAt, factsPerBase)
		v.longestLog, v.worn = 0, true
		wantEqual(t, "a base for a worn mesh of old hosts", sp.env(v).BaseAt, 0)
		v.setFeatures(mesh.FeatureCheckpoint, 1, 2, 3)
		wantEqual(t, "a base for a worn mesh", sp.env(v).BaseAt, factsPerBase)
		wantEqual(t, "its takeovers", sp.env(v).TakeoversToKeep, rememberedRemovals)
	})
}

// Two voters count as what is left of three for a day, even across a restart.
func TestLossOfTheThirdVoterIsStored(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		two, three := editableView(threeOwners(addedVoters(2))), editableView(threeOwners(addedVoters(2, 3)))
		sp.recordVoterLoss(two)
		wantEqual(t, "there were never three", sp.env(two).TwoHostMesh, true)

		sp.recordVoterLoss(three)
		wantEqual(t, "there are three", sp.env(three).TwoHostMesh, false)
		sp.recordVoterLoss(two)
		time.Sleep(maxProbation)
		sp.recordVoterLoss(two)
		wantEqual(t, "a day after the loss", sp.env(two).TwoHostMesh, false)
		sp.thirdVoterLostAt = time.Time{}
		sp.loadProbationTimes()
		wantEqual(t, "after a restart", sp.env(two).TwoHostMesh, false)
		time.Sleep(time.Second)
		wantEqual(t, "later", sp.env(two).TwoHostMesh, true)

		wantEqual(t, "the log", sp.log.String(), "")
		sp.file.Close()
		sp.loadProbationTimes()
		sp.recordVoterLoss(three)
		sp.recordVoterLoss(two)
		wantParts(t, "without a state file", sp.log.String(), "cannot keep this host's time of joining", "cannot store the loss of a voter")
	})
}

// A new router offers to vote after candidacyDelay, or at once if the mesh needs it.
func TestWhenAHostAbstains(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		sp.presence.startedAt = time.Now()
		abstains := func(facts ...ipam.Fact) bool { return sp.env(numberedView(2, facts, mesh.Alive)).Observer }
		wantEqual(t, "new", abstains(), true)
		wantEqual(t, "a candidate already", abstains(ipam.Fact{By: ipam.HostID{1}, Kind: ipam.FactCandidacy, Serial: 1}), false)
		wantEqual(t, "before the seeding", abstains(ipam.Fact{By: ipam.HostID{2}, Kind: ipam.FactInit, SeedCount: 3}), false)
		wantEqual(t, "a promise", sp.promiseToAccept(peer.ID{2}), nil)
		wantEqual(t, "requests to reconcile", sp.pokes.Load(), 1)
		wantEqual(t, "the successor of the sole voter", abstains(), false)

		clear(sp.handoverPromises)
		time.Sleep(candidacyDelay)
		wantEqual(t, "after the delay", abstains(), false)
		wantEqual(t, "its features", sp.Features(), mesh.FeatureReserves)
		for name, option := range map[string]*bool{"observer": &sp.opts.Init.Observer, "ephemeral": &sp.opts.Ephemeral, "off": &sp.opts.Off} {
			*option = true
			wantEqual(t, name, abstains(), name != "off")
			wantEqual(t, name+": features", sp.Features(), 0)
			wantEqual(t, name+": IsObserver", sp.IsObserver(), name == "observer")
			*option = false
		}
	})
}

// Each deadline that no event announces changes the count, which leads to a reconciliation.
func TestSilentDeadlinesAreCounted(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(takeoverVote(1, 2, 1)), mesh.Failed, mesh.Failed)
		v.setEphemeral(3, 2*time.Minute)
		began := time.Now()
		sp.presence.startedAt, sp.memberSince = began, began.Add(-30*time.Second)
		sp.presence.recordLiveness(v.State)

		// These are the candidacy, the probation, the confirmation and the expiry.
		for i, at := range []time.Duration{candidacyDelay, 30 * time.Second, deadAfter, 2 * time.Minute} {
			time.Sleep(time.Until(began.Add(at - time.Second)))
			wantEqual(t, "before "+at.String(), sp.countPassedDeadlines(), i)
			time.Sleep(time.Second)
			wantEqual(t, "at "+at.String(), sp.countPassedDeadlines(), i+1)
		}
	})
}

// A voter removes the ephemeral hosts whose timeouts have passed, longest absent first, while its oplog has room.
func TestWhichHostsExpire(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		facts := slices.Concat(seededFacts(scatteredBlocks(32, 300)...), given(3, pfx("10.34.0.0/16")))
		v := sp.sees(facts, slices.Repeat([]mesh.Liveness{mesh.Failed}, 7)...)
		for n, timeout := range map[byte]time.Duration{2: time.Minute, 3: time.Minute, 4: time.Hour, 5: time.Hour + time.Second, 6: time.Minute, 7: time.Minute} {
			v.setEphemeral(n, timeout)
		}
		v.Folded.Gone[peer.ID{3}], v.Folded.Gone[peer.ID{6}], v.removed[ipam.HostID{7}] = true, true, true
		sp.presence.recordLiveness(v.State)
		sp.presence.lastUpAt[peer.ID{2}] = time.Now().Add(-time.Minute)
		wantHosts(t, "expired", sp.env(v).Expired, 3, 4, 2)
		sp.makeRoomForExpired(v)
		wantEqual(t, "an epoch while all fit", sp.madeRoomAt.IsZero(), true)

		v.setLogLength(1, maxLogToRemove-299)
		wantHosts(t, "with little room", sp.env(v).Expired, 3, 4)
		for _, step := range []struct{ sleep, age time.Duration }{{0, 0}, {time.Minute, time.Minute}, {compactInterval - time.Minute, 0}} {
			time.Sleep(step.sleep)
			sp.makeRoomForExpired(v)
			wantEqual(t, "the age of the epoch that makes room", time.Since(sp.madeRoomAt), step.age)
		}

		sp.opts.Ephemeral = true
		wantHosts(t, "on an ephemeral host", sp.env(v).Expired)
		sp.opts.Ephemeral, v.longestLog = false, maxLogToAccept-4
		wantHosts(t, "with a half-full oplog", sp.env(v).Expired)
	})
}

// Only the contacts of removed hosts are tracked, and only for as long as they matter.
func TestContactsOfRemovedHostsAreDropped(t *testing.T) {
	scripted(t, func(t *testing.T, sp *scriptedHost) {
		v := sp.sees(threeOwners(takeoverVote(1, 2, 1), takeoverVote(2, 3, 1)), mesh.Failed, mesh.Alive)
		sp.NoteContact(peer.ID{9})
		sp.NoteContact(peer.ID{2})
		wantEqual(t, "contacts", len(sp.removedContactAt), 1)
		time.Sleep(rejoinWindow)
		wantEqual(t, "a live host rejoins without a contact", sp.Removed(v.State.Hosts)[peer.ID{3}].Rejoining, true)
		sp.NoteContact(peer.ID{3})
		wantEqual(t, "contacts a minute later", len(sp.removedContactAt), 1)
	})
}

// The last removed hosts are expected back, unless they were ephemeral or reset.
func TestOnlyTheLastRemovedHostsAreAwaited(t *testing.T) {
	facts := seededFacts()
	for n := range byte(11) {
		facts = append(facts, takeoverVote(uint32(n+1), n+2, 1))
	}
	v := editableView(facts, slices.Repeat([]mesh.Liveness{mesh.Failed}, 11)...)
	v.setEphemeral(12, time.Hour)
	v.host(11).WasReset = true
	awaited := func() []ipam.HostID {
		return where(inputsOf(v).Hosts, func(o ipam.HostID) bool { return v.awaitedHosts()[peer.ID(o)] })
	}
	wantHosts(t, "awaited", awaited(), 3, 4, 5, 6, 7, 8, 9, 10)

	v.worn = true
	v.setFeatures(mesh.FeatureCheckpoint, 1)
	v.setLogLength(2, 1)
	wantHosts(t, "with checkpoints, only those with an oplog", awaited(), 2)
}

// A host may be forgotten once it has left or was written off, if all members can forget.
func TestWhichHostsAreFormer(t *testing.T) {
	v := editableView(seededFacts(), mesh.Stopped, mesh.Stopped, mesh.Failed, mesh.Failed, mesh.Failed, mesh.Evicted, mesh.Failed)
	v.host(2).WasReset, v.Folded.Gone[peer.ID{2}] = true, true
	v.host(3).WasReset = true // only its tombstone has arrived
	v.removed = map[ipam.HostID]bool{{4}: true, {5}: true, {6}: true, {7}: true}
	v.awaited = map[peer.ID]bool{{5}: true}
	v.setFeatures(mesh.FeatureForget|mesh.FeatureNameCheck, 1, 4, 5)
	wantHosts(t, "beside an old member", v.formerHosts(), 3)
	v.setFeatures(mesh.FeatureForget|mesh.FeatureNameCheck, 8)
	wantHosts(t, "without one", v.formerHosts(), 2, 3, 4, 7)
}

// Many removed voters justify a checkpoint before the mesh is worn, but only if no member would refuse it.
func TestEarlyCheckpointNeedsAllMembers(t *testing.T) {
	v := editableView(seededFacts(), mesh.Alive)
	v.formerVoters = maxFormerVoters + 1
	v.setFeatures(mesh.FeatureCheckpoint|mesh.FeatureEarlyCheckpoint, 1)
	v.setFeatures(mesh.FeatureCheckpoint, 2)
	wantEqual(t, "beside an old member", v.usesCheckpoints(), false)
	v.setFeatures(mesh.FeatureCheckpoint|mesh.FeatureEarlyCheckpoint, 2)
	wantEqual(t, "without one", v.usesCheckpoints(), true)
	v.formerVoters--
	wantEqual(t, "with fewer removed voters", v.usesCheckpoints(), false)
}

// The flag --ipalloc-init takes as many hosts as may vote.
func TestInitAllowsAsManyHostsAsVoters(t *testing.T) {
	names := "seed=a"
	for i := 1; i < ipam.MaxVoters; i++ {
		names += plain(i) + ",a"
	}
	wantEqual(t, "names", must(ParseInit(names)).seedCount, ipam.MaxVoters)
	wantEqual(t, "a number", must(ParseInit("consensus=32")).seedCount, ipam.MaxVoters)
	wantError(t, "one more name", errorOf(ParseInit(names+",b")), "33 hosts exceed the limit of 32")
}

package guards

// Checkpoints, and the exclusion of the releases that cannot read them.
var checkpointGroups = []group{
	{"checkpoints", "ipam", []row{
		{"majority", "findBaseJumps", "j.acceptedByMajority(j.voters)", "true", "TestCheckpointAtDifferentBallots"},
		{"latest", "latestCheckpoint", "cmp.Compare(b.instance, a.instance)", "cmp.Compare(a.instance, b.instance)",
			"TestLatestCheckpointCounts"},
		{"only-lasting", "findBase", "d.checkpointsAllowed", "true", "TestEarlierMeshIgnoresCheckpoint"},
		{"no-base-after-unread", "dueCandidate", "l.checkpointUnread", "false", "TestNoBaseFollowsUnreadCheckpoint"},
		{"force-before-horizon", "forcedTakeovers", "d.base.horizon", "uint32(0)", "TestForceBeforeHorizonIsVoid"},
		{"known-host", "asCheckpoint", "known[t.From]", "false", "TestCheckpointKeepsTakeoverOfKnownHost"},
		{"member-has-not-lapsed", "ShowsOldRemoval", "l.lastConfirmed[h] < l.base.horizon", "true", "TestGrantBeforeHorizonIsVoid"},
		{"new-host-has-not-lapsed", "ShowsOldRemoval", "l.isDispensable(f)", "true", "TestGrantBeforeHorizonIsVoid"},
	}},
	{"rollback", "router/addrspace", []row{
		{"only-lasting", "mesh.AllowsCheckpoints", "g.Nonce>>32 == lastingMark", "true", "TestOnlyLastingMeshFollowsCheckpoint"},
		{"before-vote", "prepareVotes", "slices.ContainsFunc(…", "false", "TestFormatPrecedesCheckpoint"},
		{"before-forgetting", "AppendPendingFacts", "m.adoptCheckpoint(ring)", "error(nil)", "TestFormatPrecedesCheckpoint"},
		{"before-compaction", "Obsolete", "m.checkpointInstance.Load() == 0", "false", "TestFormatPrecedesCheckpoint"},
	}},
	{"outdated", "mesh", []row{
		{"refused", "isMemberLocked", "m.isOutdatedLocked(rec)", "false", "TestOutdatedHostStaysOut"},
		{"after-restart", "loadGenesis", "m.members.needsCheckpoints = true", skip, "TestOutdatedHostStaysOut"},
		{"state-format", "RequireCheckpoints", "genesis[0] = upgradedGenesis", skip, "TestRequireCheckpointsIsDurable"},
		{"on-disk", "RequireCheckpoints", "m.disk.flush()", "true", "TestRequireCheckpointsIsDurable"},
	}},
}

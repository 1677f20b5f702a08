package addrspace

import (
	"fmt"
	"slices"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
)

// A lasting mesh (see mesh.Genesis.AllowsCheckpoints) makes its first checkpoint once replacing hosts has worn it, or
// it has removed a few dozen voters, and all members support that. The checkpoint shuts out releases up to 0.10.0 for
// good. These thresholds are part of the protocol, so changing one needs a feature bit.
const (
	// firstCheckpointAt is the percentage of a limit at which the first checkpoint is due. Status warns at 50.
	firstCheckpointAt = 25
	// More removed voters than this justify a checkpoint, because every router reads their oplogs at each change.
	maxFormerVoters = 4 * maxAwaited
	// rememberedRemovals is ipam.Inputs.TakeoversToKeep.
	rememberedRemovals = 1024
)

// checkpointPolicy holds firstCheckpointAt and rememberedRemovals, which tests lower.
type checkpointPolicy struct{ firstAt, remember int }

// isWorn reports whether the history of former hosts has grown so long that a checkpoint is due, however short the
// oplogs are. firstAt is the percentage of a limit at which the first one is. The result must depend only on the
// oplogs: voters that disagree about the form of the next base decide none.
func (v *ringView) isWorn(firstAt int) bool {
	if v.Ledger.HasCheckpoint() {
		return v.formerVoters > maxFormerVoters
	}

	// A checkpoint shrinks the list of takeovers and the proof, but not the parts, which only reduce the room.
	takeovers := v.Ledger.Base().TakeoverEntries()
	parts := v.Ledger.Base().Entries() - takeovers
	history := takeovers + v.proofEntries()
	room := baseRoom - parts
	return 100*history >= firstAt*room || 100*v.formerVoters >= firstAt*oplog.MaxAuthors
}

// countFormerVoters returns the number of removed hosts whose oplogs have votes.
func (v *ringView) countFormerVoters() int {
	former := map[peer.ID]bool{}
	for _, s := range v.Folded.Source {
		if s.Fact.Kind == ipam.FactVote && v.removed[ipam.HostID(s.StoredBy())] {
			former[s.StoredBy()] = true
		}
	}
	return len(former)
}

// usesCheckpoints reports whether the next base is a checkpoint.
func (v *ringView) usesCheckpoints() bool {
	if v.Ledger.HasCheckpoint() {
		return true
	}
	if v.worn {
		return len(v.membersWithout(mesh.FeatureCheckpoint)) == 0
	}

	// Voters of 0.11.0 refuse a checkpoint until the mesh is worn, and endless ballots would fill the others' oplogs.
	return v.formerVoters > maxFormerVoters && len(v.membersWithout(mesh.FeatureEarlyCheckpoint)) == 0
}

// checkpointHint returns the hint for a mesh that is nearing a limit because it has replaced many hosts. The cure is
// its first checkpoint: a snapshot, decided by the voters, that lets the mesh drop the history of former hosts. The
// hint names the first thing that holds it up.
func (v *ringView) checkpointHint(env ipam.Inputs) string {
	const purpose = "so that the mesh can drop its history"
	// A checkpoint needs the support of all members, a quorum, and a ring without unfinished takeovers.
	if old := v.membersWithout(mesh.FeatureCheckpoint); len(old) > 0 {
		return fmt.Sprintf("upgrade weft on these hosts, or remove them, %s: %s", purpose, v.labels(old))
	}
	if !v.hasQuorum() {
		absent := slices.DeleteFunc(v.Ledger.Voters(), v.reachable)
		return fmt.Sprintf("restart these voters, %s: %s", purpose, v.labels(absent))
	}

	for _, t := range v.pendingTakeovers() {
		// A snapshot waits only for the takeovers that the voters have decided.
		if t.Forced {
			continue
		}
		reason, tip := explainPending(v, env, t)
		return fmt.Sprintf("the mesh drops its history once %s has taken over from %s: %s; %s",
			v.label(t.To), v.label(t.From), reason, tip)
	}

	// It also waits for the addresses of dead hosts that their takeovers have missed.
	if orphaned, newOwner := v.Ledger.OrphanedRanges(); len(orphaned) > 0 {
		return fmt.Sprintf("the mesh drops its history once %s has reclaimed the ranges orphaned by takeovers",
			v.label(newOwner))
	}

	return "wait for the voters to drop the mesh's history; if they do not, check `weft status` on each of them"
}

// membersWithout returns the members that lack a feature. A half-joined host is not among them, because only some
// voters know it.
func (v *ringView) membersWithout(f mesh.Features) (old []ipam.HostID) {
	for _, h := range v.State.Hosts {
		o := ledgerID(h)
		joined := h.Liveness == mesh.Alive || len(v.State.Logs[h.ID]) > 0
		if joined && !v.removed[o] && !h.WasReset && !v.loggedRecord(h).Has(f) {
			old = append(old, o)
		}
	}
	return old
}

// loggedRecord returns the last record in a host's oplog, if it has one. A newer record may have reached only this
// voter, in a hello.
func (v *ringView) loggedRecord(h mesh.Host) mesh.Record {
	for _, e := range slices.Backward(v.State.Logs[h.ID]) {
		if e.Kind != oplog.KindHost {
			continue
		}
		if rec, err := mesh.ParseRecord(e.Payload); err == nil {
			return rec
		}
	}
	return h.Record
}

// withoutBareRecords returns env.Hosts without the dead, removed hosts that have no oplog here. No takeover waits
// for them. Their hellos may have reached only this voter, whose checkpoint would then differ from the others'.
func (v *ringView) withoutBareRecords(env ipam.Inputs) []ipam.HostID {
	return slices.DeleteFunc(env.Hosts, func(o ipam.HostID) bool {
		return v.removed[o] && env.Dead(o) && len(v.State.Logs[peer.ID(o)]) == 0
	})
}

// adoptCheckpoint shuts out earlier releases once there is a checkpoint, which must precede any compaction. It logs
// each checkpoint, because a forged one leaves no other trace. appendMu is held.
func (m *Manager) adoptCheckpoint(ring *ringView) error {
	base := ring.Ledger.Base()
	if !ring.Ledger.HasCheckpoint() || base.Instance == m.checkpointInstance.Load() {
		return nil
	}

	if err := m.requireCheckpoints(); err != nil {
		return err
	}
	m.checkpointInstance.Store(base.Instance)
	m.opts.Log.Info("using a checkpoint of the IPAM history, which weft 0.10.0 and earlier cannot read",
		"instance", base.Instance, "voters", ring.labels(base.Voters))
	return nil
}

// prepareVotes shuts out earlier releases before this host accepts a checkpoint, because its vote may decide it.
// Voters that were then rolled back could compact their oplogs for a plain base, and would go back to the
// checkpoint at their next upgrade. appendMu is held.
func (m *Manager) prepareVotes(ring *ringView, facts []ipam.Fact) error {
	if ring.State.Genesis.AllowsCheckpoints() && slices.ContainsFunc(facts, acceptsCheckpoint) {
		return m.requireCheckpoints()
	}
	return nil
}

func acceptsCheckpoint(f ipam.Fact) bool {
	return f.Kind == ipam.FactVote && f.Vote.Value.Digest.IsCheckpoint()
}

// requireCheckpoints shuts out earlier releases, unless adoptCheckpoint has done so.
func (m *Manager) requireCheckpoints() error {
	if m.checkpointInstance.Load() > 0 {
		return nil
	}
	if err := m.mesh.RequireCheckpoints(); err != nil {
		return fmt.Errorf("record that the mesh needs this release: %w", err)
	}
	return nil
}

// lapsedHosts returns the hosts that were removed or reset so long ago that the checkpoint no longer lists them.
func (v *ringView) lapsedHosts() map[peer.ID]bool {
	if !v.Ledger.HasCheckpoint() {
		return nil
	}

	lapsed := map[peer.ID]bool{}
	for _, s := range v.Folded.Source {
		if o := ipam.HostID(s.StoredBy()); v.Ledger.ShowsOldRemoval(o, s.Fact) && !v.removed[o] {
			lapsed[s.StoredBy()] = true
		}
	}
	return lapsed
}

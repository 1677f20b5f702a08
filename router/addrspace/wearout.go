package addrspace

import (
	"fmt"
	"slices"

	"weft/api"
	"weft/api/report"
	"weft/ipam"
	"weft/mesh/oplog"
)

// baseRoom is how many entries the base and its proof may take together. With more, a compacted oplog is almost half
// full, which is where its host stops accepting address space and automatic removal pauses.
const baseRoom = maxLogToAccept - longLog

const newMeshHint = "move the hosts to a new mesh: see docs/limits.md#how-long-a-mesh-lasts"

// factsForNextBase returns how many new facts justify the next base. Every voter writes the whole base, so a large one
// has to gain more. It must also be due before automatic removal pauses, because no more facts may come then.
func (v *ringView) factsForNextBase() int {
	size := v.Ledger.Base().Entries()
	return max(factsPerBase, min(size, (maxLogToAccept-size)/2))
}

// checkDecisionsLeft returns an error once the mesh has used its last Paxos instance.
func (v *ringView) checkDecisionsLeft() error {
	if v.Ledger.Instance() <= ipam.MaxInstance {
		return nil
	}
	return api.Conflict(newMeshHint, "the voters have reached their limit of decisions")
}

// proofEntries returns the number of votes that prove the base. Every host that compacts its oplog keeps them all.
func (v *ringView) proofEntries() int {
	type vote struct {
		by       ipam.HostID
		instance uint32
	}

	proof := map[vote]bool{}
	for _, f := range v.Folded.Facts {
		if f.Kind != ipam.FactBase && v.Ledger.MustRetain(f) {
			proof[vote{f.By, f.Vote.Instance}] = true
		}
	}
	return len(proof)
}

// meshLimits returns the use of everything that a mesh can run out of as its hosts are replaced. The backlog, which is
// the uncompacted history, comes first.
func (v *ringView) meshLimits() []report.Limit {
	base := v.Ledger.Base().Entries()
	proof := 0
	// The first host's vote alone proves a base. If it votes too late, the proof is long only until the next base.
	if !slices.Contains(v.reachableVoters(), ipam.HostID(v.State.Genesis.Creator)) {
		proof = v.proofEntries()
	}

	// The backlog may take the room that the base and its proof leave. It is full when no further removal fits.
	backlogRoom := max(maxLogToAccept-base-proof, 1)
	backlog := backlogRoom - v.removalsThatFit(maxLogToAccept)*(entriesToDecide+entriesToCarryOut)
	return []report.Limit{
		{Name: report.LimitBacklog, Used: max(backlog, 0), Max: backlogRoom},
		// These two share their room, so the larger one is the first to reach half.
		{Name: report.LimitRemovals, Used: base, Max: max(baseRoom-proof, baseRoom/2)},
		{Name: report.LimitVoterChanges, Used: proof, Max: max(baseRoom-base, baseRoom/2)},
		{Name: report.LimitHosts, Used: len(v.State.Hosts), Max: oplog.MaxAuthors},
		{Name: report.LimitDecisions, Used: int(v.Ledger.Instance()) - 1, Max: ipam.MaxInstance},
	}
}

// limitNotices warns when a mesh has used half of something that runs out as its hosts are replaced; see meshLimits.
//
// One limit is temporary: the backlog, which is the history in the oplogs that the next compaction drops. The others
// measure what a compaction keeps, such as the list of removed hosts.
func (v *ringView) limitNotices(env ipam.Inputs) (out []report.Notice) {
	limits := v.meshLimits()
	backlog, lasting := limits[0], limits[1:] // meshLimits puts the backlog first

	// A checkpoint is a snapshot that drops the history of former hosts, and so relieves every lasting limit but the
	// number of decisions. While the mesh's first checkpoint is due, the best hint is what holds it up.
	awaitsFirstCheckpoint := v.worn && !v.Ledger.HasCheckpoint()
	for _, limit := range lasting {
		if !isHalfUsed(limit) {
			continue
		}
		notice := limitNotice(limit)
		if awaitsFirstCheckpoint && limit.Name != report.LimitDecisions {
			notice.Hint = v.checkpointHint(env)
		}
		out = append(out, notice)
	}

	// The backlog gets the room that the lasting entries leave in an oplog. If that is longLog or less, the shortage is
	// due to those entries, about which the loop has warned.
	if backlog.Max > longLog && isHalfUsed(backlog) {
		out = append(out, v.backlogNotice(backlog, env))
	}
	return out
}

func isHalfUsed(limit report.Limit) bool { return 2*limit.Used >= limit.Max }

// limitNotice words the warning for one of the four lasting limits of meshLimits, which is near or reached. The fifth,
// the history that the next compaction drops, has backlogNotice.
func limitNotice(limit report.Limit) report.Notice {
	const noRemovals = "automatic removal stops, and hosts accept no more address space"
	var use, effect, advice string
	switch percent := min(100*limit.Used/limit.Max, 100); limit.Name {
	case report.LimitRemovals:
		use, effect = fmt.Sprintf("the list of removed hosts takes %d%% of its room", percent), noRemovals
		advice = "run `weft reset` on hosts before discarding them"
	case report.LimitVoterChanges:
		use, effect = fmt.Sprintf("the history of voters takes %d%% of its room", percent), noRemovals
		advice = "keep the mesh's first host running, or stop replacing voters"
	case report.LimitHosts:
		use = fmt.Sprintf("the mesh counts %d of at most %d hosts, including former voters", limit.Used, limit.Max)
		effect, advice = "no host can join", "launch hosts that do not last with --ephemeral, and remove dead ones"
	case report.LimitDecisions:
		use = fmt.Sprintf("the voters have made %d of at most %d decisions", limit.Used, limit.Max)
		effect, advice = "no host can be removed", "run `weft reset` on hosts before discarding them"
	}

	notice := report.Notice{
		Code:    report.NoticeLimitNear,
		Message: use + "; at this limit, " + effect,
		Hint:    advice + "; before the limit is reached, " + newMeshHint,
	}
	if limit.Used >= limit.Max {
		notice.Code, notice.Hint = report.NoticeLimitReached, newMeshHint
	}
	return notice
}

// backlogNotice describes a history that waits for its compaction, which absent hosts hold up.
func (v *ringView) backlogNotice(backlog report.Limit, env ipam.Inputs) report.Notice {
	notice := report.Notice{
		Code: report.NoticeRingNearlyFull,
		Message: fmt.Sprintf("the uncompacted address history takes %d%% of its room; "+
			"at this limit, automatic removal pauses, and hosts accept no more address space",
			100*backlog.Used/backlog.Max),
		Hint: fmt.Sprintf("wait for the next compaction, which takes up to %v", compactInterval),
	}
	if backlog.Used >= backlog.Max {
		notice.Code = report.NoticeRemovalPaused
		notice.Message = "automatic removal is paused, and hosts may accept no address space, " +
			"until the address history is compacted"
	}

	// A compaction waits for pending takeovers, which wait for the dead hosts.
	absent := slices.DeleteFunc(slices.Clone(env.Hosts),
		func(o ipam.HostID) bool { return !env.Dead(o) || v.removed[o] })
	if len(absent) > 0 {
		notice.Hint = "restart the absent hosts; if all of them are gone for good: " + v.removeCommand(absent)
	}
	return notice
}

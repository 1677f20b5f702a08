package addrspace

import (
	"fmt"
	"slices"
	"time"

	"weft/api/report"
	"weft/internal/advice"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

const (
	// riskyShare is the share of a subnet that must be absent or used before status warns.
	riskyShare = 0.9
	// manyDead is the number of dead hosts from which status asks for their removal, long before they
	// are too many to remove by majority.
	manyDead = 100
	// maxPendingNotices limits the notices about takeovers, which mostly wait for the same hosts.
	maxPendingNotices = 3
)

// reachable reports whether a host is this one or is alive.
func (v *ringView) reachable(o ipam.HostID) bool {
	h := v.hostByID(o)
	return h.Self || h.Liveness == mesh.Alive
}

// hasQuorum reports whether a majority of the voters is reachable.
func (v *ringView) hasQuorum() bool { return ipam.MajorityOf(v.Ledger.Voters(), v.reachable) }

// reachableVoters returns the voters that are reachable, sorted.
func (v *ringView) reachableVoters() []ipam.HostID {
	return slices.DeleteFunc(v.Ledger.Voters(), func(o ipam.HostID) bool { return !v.reachable(o) })
}

// removeCommand returns the command that removes absent hosts. It names them, because --dead also takes a host that
// fails before the user runs it. It uses --dead only for many hosts, if that skips none and needs no force.
func (v *ringView) removeCommand(absent []ipam.HostID) string {
	skipped := slices.ContainsFunc(absent, func(o ipam.HostID) bool { return !v.hasFailed(v.hostByID(o)) })
	if len(absent) <= maxHostsShown || skipped || !v.hasQuorum() {
		return v.removeNamed(absent...)
	}
	return "weft rmpeer --dead --older-than 1m; that also removes any other host that is down for a minute by then"
}

// removeNamed returns the command that removes the given hosts, by force if there is no quorum.
func (v *ringView) removeNamed(absent ...ipam.HostID) string {
	command := "weft rmpeer"
	if !v.hasQuorum() {
		command += " --force"
	}
	for _, o := range absent[:min(len(absent), maxHostsShown)] {
		command += " " + v.hostArgument(peer.ID(o))
	}
	return command
}

// riskNotices warns when absent hosts endanger the quorum or the supply of addresses.
func (m *Manager) riskNotices(ring *ringView, env ipam.Inputs) []report.Notice {
	if !ring.ownership().Seeded() {
		return nil
	}

	out := slices.Concat(
		ring.quorumNotice(env),
		ring.spaceNotice(env, m.subnetUsage(), m.opts.Off),
		ring.limitNotices(env),
		ring.blockNotices(env),
		ring.roomNotice(env),
	)

	m.mu.Lock()
	dead := len(m.deadHostsLocked(ring, time.Hour))
	m.mu.Unlock()

	if dead >= manyDead {
		out.Add(report.NoticeDeadHosts,
			fmt.Sprintf("%d hosts have been failed for over an hour, and every takeover waits for them", dead),
			"if all of them are gone for good: weft rmpeer --dead; launch disposable hosts with --ephemeral")
	}
	return out
}

// quorumNotice warns if voters are absent and the quorum is lost, or would be with one more failure.
func (v *ringView) quorumNotice(env ipam.Inputs) []report.Notice {
	voters := v.Ledger.Voters()
	absent := slices.DeleteFunc(slices.Clone(voters), func(o ipam.HostID) bool { return !env.Dead(o) })
	remaining := len(voters) - len(absent)
	quorum := len(voters)/2 + 1
	if len(absent) == 0 || remaining > quorum {
		return nil
	}

	state := "is lost if one more voter fails"
	if remaining < quorum {
		state = "is lost, so dead hosts cannot be removed"
	}
	message := fmt.Sprintf("the IPAM quorum %s: it needs %d of %d voters and has %d (unreachable: %s)",
		state, quorum, len(voters), remaining, v.labels(absent))
	hint := "restart those hosts; if they are gone for good: " + v.removeNamed(absent...)
	return report.NewNotices(report.NoticeQuorumAtRisk, hint, message)
}

// spaceNotice warns, for `weft status`, about the first subnet in which this host may soon be unable to allocate. usage
// has this host's counts for each subnet. allocationOff means that the router allocates no addresses at all.
func (v *ringView) spaceNotice(env ipam.Inputs, usage []ipam.Usage, allocationOff bool) []report.Notice {
	if allocationOff {
		return nil
	}

	ring := v.ownership()
	self := v.self()
	for _, use := range usage {
		notice := report.Notice{Code: report.NoticeSpaceAtRisk}
		deadOwners := slices.DeleteFunc(ring.Donors(self, use.Subnet), func(o ipam.HostID) bool { return !env.Dead(o) })
		switch deadFraction := ring.Fraction(use.Subnet, env.Dead); {
		// Dead hosts own nearly all of the subnet, so little can be requested.
		case deadFraction > riskyShare:
			notice.Message = fmt.Sprintf("unreachable hosts own %d%% of %v; this host has %d free addresses there",
				int(100*deadFraction), use.Subnet, use.Owned-use.Used)
			notice.Hint = "restart those hosts; if they are gone for good: " + v.removeCommand(deadOwners)
			// A host that can still allocate needs no action while its peers are off on purpose.
			if use.Used != use.Owned {
				notice.SetCause(report.StoppedPeers)
			}
		// This host has used nearly all of its share, and no reachable host can spare more.
		case float64(use.Used) > riskyShare*float64(use.Owned) &&
			!slices.ContainsFunc(ring.DonorsWithSurplus(ring.Donors(self, use.Subnet), self, use.Subnet), v.reachable):
			notice.Message = fmt.Sprintf("this host has %d of its %d addresses in %v left, "+
				"and no reachable host has much more space",
				use.Owned-use.Used, use.Owned, use.Subnet)
			notice.Hint = "remove unused containers (stopped ones keep their addresses, and `docker container prune` " +
				"deletes them all), or use a larger subnet" + advice.ContainerLoss
			if len(deadOwners) > 0 {
				notice.Hint += "; if the unreachable hosts are gone for good: " + v.removeCommand(deadOwners)
			}
		default:
			continue
		}
		return []report.Notice{notice}
	}
	return nil
}

// pendingNotices tells the operator about takeovers of dead hosts that are decided, but cannot be completed yet. It
// looks only at the first maxPendingNotices, because most takeovers wait for the same hosts. Of those, it leaves out
// the ones that will complete without the operator.
func (v *ringView) pendingNotices(env ipam.Inputs) (out report.NoticeList) {
	pending := v.pendingTakeovers()

	// Dead ephemeral hosts are removed automatically, but that pauses when an oplog nears maxLogToAccept entries.
	autoRemovalWorks := v.removalsThatFit(maxLogToAccept) > 0
	isPermanent := func(o ipam.HostID) bool { return v.hostByID(o).Record.Ephemeral() == 0 }

	for _, t := range pending[:min(len(pending), maxPendingNotices)] {
		// An ephemeral host's takeover needs no operator if its new owner is reachable, and it waits for no permanent
		// host.
		if autoRemovalWorks && !isPermanent(t.From) && env.Alive(t.To) &&
			!slices.ContainsFunc(v.Ledger.MissingConfirmations(t, env), isPermanent) {
			continue
		}

		reason, tip := explainPending(v, env, t)
		out.Add(report.NoticeTakeoverPending,
			fmt.Sprintf("%s cannot take over from %s yet: %s", v.label(t.To), v.label(t.From), reason), tip)
	}
	return out
}

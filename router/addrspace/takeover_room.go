package addrspace

import (
	"context"
	"fmt"
	"slices"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/ipam"
	"weft/peer"
)

// The new owner completes a takeover in one append, with an entry for each block. That cannot be split like a
// handover: no fact would mark the remainder, so a second takeover could give the same addresses to another host. A
// decided takeover that does not fit stays pending and blocks all compaction, so it must be refused beforehand.
// Nothing is compacted until all decided takeovers are complete, so those of one new owner must fit together.
const (
	// manyBlocks is the number of blocks above which status warns that the takeover of their owner may not fit.
	manyBlocks = 3000
	// lastTakeoverMargin is how far the last of several takeovers may exceed maxLogToRemove. They all complete
	// with it, so the oplog has no time to grow.
	lastTakeoverMargin = 128
	// reopenTimeout is how long a removal waits for a new epoch of this host's oplog.
	reopenTimeout = 5 * time.Second

	seeBlockLimit = "see docs/limits.md#a-host-with-thousands-of-ranges"
	hostWithRoom  = "a host with more room, such as one that has just joined"
)

// ensureCapacity returns an error if the takeover of a host would not fit into this host's oplog. Withdrawn and
// obsolete entries take room until the next epoch, so it opens one before it refuses.
func (m *Manager) ensureCapacity(ctx context.Context, ring *ringView, dead ipam.HostID) error {
	if ring.ownBudget().fitsTakeover(dead) {
		return nil
	}

	before := ring.ownEpoch()
	m.mesh.Compact()
	ring, _ = m.awaitRing(ctx, reopenTimeout, ring, func(ring *ringView) bool { return ring.ownEpoch() != before })

	return ring.ownBudget().checkTakeover(dead)
}

// ensureCapacityForDead is ensureCapacity for each dead host. A takeover by majority waits until all
// of them are removed too.
func (m *Manager) ensureCapacityForDead(ctx context.Context, ring *ringView) error {
	m.mu.Lock()
	dead := m.deadHostsLocked(ring, 0)
	m.mu.Unlock()

	budget := ring.ownBudget()
	for _, d := range dead {
		if budget.fitsTakeover(ipam.HostID(d.id)) {
			continue
		}
		if err := m.ensureCapacity(ctx, ring, ipam.HostID(d.id)); err != nil {
			return err
		}
	}
	return nil
}

// ownEpoch returns the current epoch of this host's oplog.
func (v *ringView) ownEpoch() uint64 { return v.hostByID(v.self()).Record.Epoch }

// takeoverBudget is the room for takeovers in one host's oplog. Each block that is taken over needs an entry.
type takeoverBudget struct {
	view            *ringView
	inheritedBlocks map[ipam.HostID]int  // the blocks of incomplete takeovers, by their new owner
	deadHosts       map[ipam.HostID]bool // the hosts whose takeovers it has yet to complete
	owedBlocks      int                  // their blocks
	freeEntries     int                  // the entries that are left, for those blocks too
	absentHosts     int                  // the hosts that must return or be removed before a takeover completes
}

// budgetOf works out how much room the oplog of owner has for taking over dead hosts. A new owner writes one entry for
// each address block of the dead host, all at once, so a takeover that does not fit could never complete.
//
// Takeovers may fill an oplog up to maxLogToRemove entries. The budget has the entries that are left of those, and what
// is already spoken for. fitsTakeover compares them.
func (v *ringView) budgetOf(owner ipam.HostID) *takeoverBudget {
	budget := &takeoverBudget{
		view:            v,
		inheritedBlocks: v.inheritedBlocks(),
		deadHosts:       map[ipam.HostID]bool{},
		freeEntries:     maxLogToRemove - len(v.State.Logs[peer.ID(owner)]),
	}

	// Charge owner for its own pending takeovers, with all that is due to their dead hosts.
	for _, t := range v.pendingTakeovers() {
		if t.To == owner {
			budget.addTakeover(t.From)
		}
	}

	// Each unreachable host that has neither been removed nor left the mesh may need a takeover too, and the votes
	// on that take room.
	for _, h := range v.State.Hosts {
		if o := ledgerID(h); !v.reachable(o) && !v.removed[o] && !v.wasReset(h.ID) {
			budget.absentHosts++
		}
	}
	return budget
}

// inheritedBlocks returns, for each host, the blocks that it is due from takeovers but does not own yet. Suppose that A
// owns 5 blocks and B owns 3, and B dies before it has completed its takeover of A. Taking over B then costs 8 entries:
// its own 3, and 5 that it inherits.
func (v *ringView) inheritedBlocks() map[ipam.HostID]int {
	inherited := map[ipam.HostID]int{}
	// The takeovers come oldest first, so A's own inheritance is known by the time that it passes to B.
	for _, t := range v.Ledger.Takeovers() {
		// A's takeover stops being pending once B is removed too, whether or not B has completed it. If B has, A owns
		// no blocks any more, so they are not counted twice.
		mayBeAbandoned := v.removed[t.From] && v.removed[t.To]
		if mayBeAbandoned || v.Ledger.Pending(t) {
			inherited[t.To] += len(v.ownership().Owned(t.From)) + inherited[t.From]
		}
	}
	return inherited
}

func (v *ringView) ownBudget() *takeoverBudget { return v.budgetOf(v.self()) }

// budgetLocked is ownBudget, with the takeovers that this host's operator waits for. mu is held.
func (m *Manager) budgetLocked(ring *ringView) *takeoverBudget {
	budget := ring.ownBudget()
	for dead, request := range m.proposer.queued {
		if request.newOwner.IsZero() {
			budget.addTakeover(ipam.HostID(dead))
		}
	}
	return budget
}

// addTakeover counts the takeover of a host.
func (b *takeoverBudget) addTakeover(dead ipam.HostID) {
	b.owedBlocks += b.blocksOf(dead)
	b.deadHosts[dead] = true
}

// blocksOf returns the blocks that the takeover of a host adds.
func (b *takeoverBudget) blocksOf(dead ipam.HostID) int {
	if b.deadHosts[dead] {
		return 0
	}
	return len(b.view.ownership().Owned(dead)) + b.inheritedBlocks[dead]
}

// overheadEntries returns the other entries that precede the next compaction: votes, completions and a base.
func (b *takeoverBudget) overheadEntries() int {
	return entriesToDecide*b.absentHosts + len(b.deadHosts) + b.view.Ledger.Base().Entries()
}

// fitsTakeover reports whether there is room for the takeover of one more host. A total of up to maxBatch blocks always
// passes, because a compaction may be waiting for it.
func (b *takeoverBudget) fitsTakeover(dead ipam.HostID) bool {
	blocks := b.blocksOf(dead)
	room := b.freeEntries
	// Several takeovers wait for each other, and the oplog grows meanwhile. That ends with the last absent host.
	if len(b.deadHosts) > 0 {
		room -= b.overheadEntries()
		if b.absentHosts <= 1 {
			room += lastTakeoverMargin
		}
	}
	return blocks == 0 || b.owedBlocks+blocks <= max(room, maxBatch)
}

// canSpare reports whether the oplog can take so many other entries, and still has room for the pending takeovers.
func (b *takeoverBudget) canSpare(entries int) bool {
	return b.owedBlocks <= max(b.freeEntries-b.overheadEntries()-entries, maxBatch)
}

// checkTakeover is fitsTakeover for this host's own budget, with an error for its operator.
func (b *takeoverBudget) checkTakeover(dead ipam.HostID) error {
	if b.fitsTakeover(dead) {
		return nil
	}

	owns := fmt.Sprintf("%s owns %d separate ranges", b.view.label(dead), b.blocksOf(dead))
	if b.owedBlocks > 0 {
		return api.Conflict("remove the remaining hosts from "+hostWithRoom+"; all takeovers then complete",
			"%s, but this host's oplog has no room beside the %d of its other takeovers",
			owns, b.owedBlocks)
	}
	return api.Conflict("remove it from a host with fewer workloads, or start it and run `weft reset` there; "+
		"until then, removing another host needs --force: "+seeBlockLimit,
		"%s, but this host's oplog only has room for %d", owns, max(b.freeEntries, 0))
}

// roomNotice warns about dead hosts that need to be removed, but cannot be. A takeover needs one entry in the new
// owner's oplog for each address block, and no reachable voter may have that much room.
func (v *ringView) roomNotice(env ipam.Inputs) []report.Notice {
	voters := v.reachableVoters()

	// Start with the dead members whose removal is due. An ephemeral one is to be removed automatically. While any
	// takeover is pending, all are due, because it waits for them.
	anyPending := len(v.pendingTakeovers()) > 0
	stuck := slices.DeleteFunc(slices.Clone(env.Hosts), func(o ipam.HostID) bool {
		h := v.hostByID(o)
		needsRemoval := anyPending || h.Record.Ephemeral() > 0
		return !needsRemoval || !env.Dead(o) || v.removed[o]
	})

	// Strike out the hosts for which some voter has room. A budget is computed only while any are left.
	for _, voter := range voters {
		if len(stuck) > 0 {
			stuck = slices.DeleteFunc(stuck, v.budgetOf(voter).fitsTakeover)
		}
	}
	if len(stuck) == 0 || len(voters) == 0 {
		return nil
	}

	message := "removals are paused, because no reachable voter's oplog has room for the ranges of " + v.labels(stuck)
	hint := "if those hosts are gone for good, run this on " + hostWithRoom +
		", once it has run for a minute: " + v.removeCommand(stuck)
	return report.NewNotices(report.NoticeRemovalPaused, hint, message)
}

// blockNotices names the members that may own too many blocks to be removed.
func (v *ringView) blockNotices(env ipam.Inputs) (out report.NoticeList) {
	for _, o := range env.Hosts {
		if n := len(v.ownership().Owned(o)); n > manyBlocks {
			out.Add(report.NoticeLimitNear,
				fmt.Sprintf("%s owns %d separate ranges; from about 3,600, it cannot be removed if it fails",
					v.label(o), n),
				"keep a backup of that host's state, and use fewer subnets: "+seeBlockLimit)
		}
	}
	return out
}

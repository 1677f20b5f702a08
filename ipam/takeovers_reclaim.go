package ipam

import (
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// holding is a host's space at versions strictly between two bounds.
type holding struct {
	owner                       HostID
	afterVersion, beforeVersion uint32
}

// coveredHoldings returns the space that the takeover ts.all[i] transfers: the dead host's own, and that of the
// takeovers which the dead host had not completed as their new owner.
func (ts *takeovers) coveredHoldings(i int) (all []holding) {
	t := ts.all[i]
	own := holding{owner: t.From, beforeVersion: t.version()}
	// Go back in time as far as the previous takeover of the same host.
	for k, earlier := range slices.Backward(ts.all[:i]) {
		if earlier.From == t.From {
			bothForced := t.Forced && earlier.Forced
			if ts.Pending(earlier) || bothForced {
				// Anything older belongs to the earlier takeover, or is orphaned.
				own.afterVersion = earlier.version()
			}
			break
		}

		// The dead host was due to receive this space, so its successor does.
		if earlier.To == t.From && !ts.completed[completion{t.From, earlier.ID}] {
			all = append(all, ts.coveredHoldings(k)...)
		}
	}
	return append(all, own)
}

// completionGrants returns the grants by which this host completes the takeover l.takeovers.all[i]. They exclude the
// dead host's grants that were accepted, and reclaim those that never were.
//
// A forced takeover also excludes grants that their recipients may have accepted unseen. What they do not accept is
// orphaned.
func (l *Ledger) completionGrants(i int) []Grant {
	holdings := l.coveredHoldings(i)
	isCovered := func(host HostID, v uint32) bool {
		return slices.ContainsFunc(holdings, func(h holding) bool {
			return h.owner == host && h.afterVersion < v && v < h.beforeVersion
		})
	}

	t := l.takeovers.all[i]
	isVoid := func(g Grant) bool {
		leftToRecipient := t.Forced && l.mayStillAccept(g)
		return isCovered(g.From, g.Version) && !leftToRecipient
	}
	return l.takeoverGrants(t, l.partsHeldBy(isCovered, isVoid))
}

// mayStillAccept reports whether a grant's recipient may still accept it, because it has not confirmed a takeover of
// the donor or of itself.
func (l *Ledger) mayStillAccept(g Grant) bool {
	confirmed := func(t Takeover) bool { return g.Version < t.version() && l.hasConfirmed(g.To, t) }
	return g.To != l.self && !l.anyTakeoverOf(g.From, confirmed) && !l.anyTakeoverOf(g.To, confirmed)
}

// partsHeldBy returns the parts whose owner and version match, in the ring that results if the grants for which isVoid
// is true had never been made. Accepted grants always count.
func (l *Ledger) partsHeldBy(match func(h HostID, version uint32) bool, isVoid func(Grant) bool) []Block {
	skip := func(g Grant) bool { return isVoid(g) && !l.hasAcceptFact[g] }
	r, _ := NewRing(l.wholeRange, l.base.Blocks, slices.DeleteFunc(slices.Concat(l.validGrants, l.voidGrants), skip))
	return slices.DeleteFunc(r.parts, func(p Block) bool { return !match(p.Owner, p.Version) })
}

// takeoverGrants returns the grants that transfer parts to this host in a takeover.
func (l *Ledger) takeoverGrants(t Takeover, parts []Block) []Grant {
	var held []netip.Prefix
	for _, p := range parts {
		held = append(held, p.Prefix)
	}

	var out []Grant
	for _, p := range mergeAdjacent(held) {
		out = append(out, Grant{Prefix: p, From: t.From, To: l.self, Version: t.version()})
	}
	return out
}

// orphanedParts returns the space of taken-over hosts that no new owner has accepted. There are two cases.
//
// The first is grants between two hosts that were both taken over. The new owners may have known of different
// grants, and each left them to the other.
//
// The second is space of a host that was taken over by force, because the new owner did not wait for other hosts.
//
// A grant from a live host to a dead one is neither: the new owner knew that it was granted onward, and this host
// will learn of that.
func (l *Ledger) orphanedParts() []Block {
	// Most ledgers have neither case, so look for signs of them before computing another ring.
	betweenDead := l.grantsBetweenDead()
	if len(betweenDead) == 0 && !l.forceMayHaveMissedSpace() {
		return nil
	}

	// These parts would still belong to the hosts of settled takeovers, had they never made their unaccepted grants.
	isVoid := func(g Grant) bool { return l.isSettledLoss(g.From, g.Version) }
	var orphaned []Block
	for _, p := range l.partsHeldBy(l.isSettledLoss, isVoid) {
		if l.isForcedLoss(p.Owner, p.Version) {
			orphaned = append(orphaned, p)
		} else {
			orphaned = appendGrantedPieces(orphaned, p, betweenDead)
		}
	}
	return orphaned
}

// takeoverOfHolding returns the index of the takeover that cost a host what it held at a version, or -1.
func (ts *takeovers) takeoverOfHolding(h HostID, version uint32) int {
	for _, i := range ts.byDeadHost[h] {
		if version < ts.all[i].version() {
			return i
		}
	}
	return -1
}

// isSettledLoss reports whether a host has lost what it held at a version, by a takeover that needs no further action.
// What remains of that space was missed, and is not just late.
func (ts *takeovers) isSettledLoss(h HostID, version uint32) bool {
	i := ts.takeoverOfHolding(h, version)
	return i >= 0 && ts.isSettled(i)
}

// isForcedLoss reports whether a host has lost what it held at a version by a forced takeover.
func (ts *takeovers) isForcedLoss(h HostID, version uint32) bool {
	i := ts.takeoverOfHolding(h, version)
	return i >= 0 && ts.all[i].Forced
}

// grantsBetweenDead returns the grants whose donor and recipient both have settled takeovers, sorted by prefix.
func (l *Ledger) grantsBetweenDead() []Grant {
	grants := slices.DeleteFunc(slices.Concat(l.validGrants, l.voidGrants), func(g Grant) bool {
		return !l.isSettledLoss(g.From, g.Version) || !l.isSettledLoss(g.To, g.Version)
	})
	slices.SortFunc(grants, func(a, b Grant) int { return a.Prefix.Compare(b.Prefix) })
	return grants
}

// forceMayHaveMissedSpace reports whether a host that was taken over by force still owns a part from before, or has
// made a grant that was never accepted.
func (l *Ledger) forceMayHaveMissedSpace() bool {
	isStillOwned := func(p Block) bool { return l.isForcedLoss(p.Owner, p.Version) }
	isUnaccepted := func(g Grant) bool { return l.isForcedLoss(g.From, g.Version) && !l.hasAcceptFact[g] }
	return slices.ContainsFunc(l.ring.parts, isStillOwned) ||
		slices.ContainsFunc(l.validGrants, isUnaccepted) || slices.ContainsFunc(l.voidGrants, isUnaccepted)
}

// appendGrantedPieces appends the pieces of a part that its owner got by one of the sorted grants.
func appendGrantedPieces(pieces []Block, p Block, grants []Grant) []Block {
	for _, g := range grants {
		overlap, overlaps := intersect(p.Prefix, g.Prefix)
		if !overlaps || g.To != p.Owner || g.Version != p.Version {
			continue
		}

		// Overlapping grants must not yield the same addresses twice.
		if n := len(pieces); n == 0 || !prefixes.Contains(pieces[n-1].Prefix, overlap) {
			pieces = append(pieces, Block{Prefix: overlap, Owner: p.Owner, Version: p.Version})
		}
	}
	return pieces
}

// orphanGrants returns the grants by which this host reclaims orphaned parts. Only the last new owner may do so, once
// all takeovers are complete and confirmed by all hosts, so there is only one such host. If another takeover is decided
// meanwhile, its new owner waits for this host's confirmation, and by then knows what this host reclaimed.
func (l *Ledger) orphanGrants(env Inputs) []Grant {
	if len(l.orphaned) == 0 || !l.decidedAreComplete() {
		return nil
	}

	// No takeover waits for hosts that are dead and removed. Drop them first, because there may be as many as
	// takeovers, and the check below would then take quadratic time.
	env.Hosts = slices.DeleteFunc(slices.Clone(env.Hosts),
		func(h HostID) bool { return env.Dead(h) && l.hasUnconfirmedRemoval(h) })
	if slices.ContainsFunc(l.takeovers.all, func(t Takeover) bool { return len(l.MissingConfirmations(t, env)) > 0 }) {
		return nil
	}

	if t := l.lastCompleted(); t.To == l.self {
		return l.takeoverGrants(t, l.orphaned)
	}
	return nil
}

// OrphanedRanges returns the orphaned ranges and the host that must reclaim them. They remain orphaned while that host
// is absent.
func (l *Ledger) OrphanedRanges() (ps []netip.Prefix, newOwner HostID) {
	t := l.lastCompleted()
	if len(l.orphaned) == 0 || t == (Takeover{}) {
		return nil, HostID{}
	}
	for _, p := range l.orphaned {
		ps = append(ps, p.Prefix)
	}
	return ps, t.To
}

// Overruled returns this host's takeovers that are wholly or partly void: forced ones that came second or lost a
// part to a decided takeover of the same host, and completed ones whose voter set was changed by late votes.
func (l *Ledger) Overruled() []Takeover {
	var forced, undone []Takeover
	for _, f := range l.facts {
		if f.Kind == FactForce && f.By == l.self && f.check() == nil && l.isOverruled(forcedTakeover(f)) {
			forced = append(forced, forcedTakeover(f))
		}
	}

	// This host's acceptances show the decided takeovers that it has completed. One that is newer than the base, and is
	// no longer valid, has been undone.
	for g := range l.hasAcceptFact {
		t := Takeover{From: g.From, To: g.To, ID: g.Version / takeoverStep}
		if g.To == l.self && t.CompletedBy(g) && !isForcedID(t.ID) && t.ID > decidedID(l.base.Instance) &&
			!l.isValidTakeover(t) && !slices.Contains(undone, t) {
			undone = append(undone, t)
		}
	}

	slices.SortFunc(undone, Takeover.compare)
	return append(forced, undone...)
}

// isOverruled reports whether a takeover forced by this host is void, or has lost a part to a later one.
func (l *Ledger) isOverruled(t Takeover) bool {
	if !l.isValidTakeover(t) {
		// A takeover that the base supersedes is over, rather than void.
		return !l.isSuperseded(t)
	}

	// Check whether the new owner of a later takeover of the same host now has any space that this one took.
	for g := range l.hasAcceptFact {
		if g.To != l.self || g.Version != t.version() {
			continue
		}
		if slices.ContainsFunc(partsOverlapping(l.ring.parts, g.Prefix), func(p Block) bool {
			return l.anyTakeoverOf(t.From, func(later Takeover) bool {
				return later.To != t.To && later.ID > t.ID && p.Owner == later.To && p.Version == later.version()
			})
		}) {
			return true
		}
	}
	return false
}

package ipam

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
)

// candidateBase is the base that this host's current state would produce. wire is nil if a decided takeover is
// incomplete. Incomplete forced takeovers stay outside the base, and their facts remain valid.
type candidateBase struct {
	base         *Base
	wire         []byte
	digest       Digest
	newlyCovered int // how many facts it would cover that no base does
}

// computeCandidateBase returns the [Base] that this host would propose: a snapshot of who owns what, which replaces the
// facts behind it once the voters have decided on its digest. Hosts with the same facts compute the same one.
//
// The result is zero until the range has its first owners. It is also zero while a dead host's addresses are on their
// way to a new owner, because finding them takes the facts that a base would replace.
func (l *Ledger) computeCandidateBase() candidateBase {
	hasFirstOwners := l.pastSeeding() && l.ring.Seeded()
	// A new owner has yet to accept a dead host's addresses, or to reclaim the orphaned ones that all takeovers missed.
	isReclaiming := !l.decidedAreComplete() || len(l.orphaned) > 0
	if !hasFirstOwners || isReclaiming {
		return candidateBase{}
	}

	// A grant that is not accepted yet may still become void, so in a base, its addresses stay with the donor. Of
	// conflicting grants, a base stores only the winners.
	ring, _ := NewRing(l.wholeRange, l.base.Blocks, l.acceptedGrants())

	// That donor may be dead. For example, a forced takeover leaves a grant alone that its recipient may still accept.
	// Such a block is not orphaned, but a base must not list it as the dead host's either.
	finished, lostBelow := l.lastFinishedTakeovers()
	ownerHasLost := func(b Block) bool { return b.Version < lostBelow[b.Owner] }
	if slices.ContainsFunc(ring.parts, ownerHasLost) {
		return candidateBase{}
	}

	base := &Base{
		Instance:  l.openElection.instance,
		Voters:    slices.Clone(l.voters),
		Takeovers: finished,
		Blocks:    ring.parts,
	}
	// newlyCovered, the number of facts that this base would replace, tells the caller whether it is worth a vote.
	wire := base.encode(addrFamily(l.wholeRange.Addr()))
	return candidateBase{base: base, wire: wire, digest: digestOf(wire), newlyCovered: l.countNewlyCovered(base)}
}

// lastFinishedTakeovers returns, for each dead host, its last takeover that is no longer pending. The version of a
// block rises with each transfer, and the host has lost the blocks that it had below lostBelow[host].
func (l *Ledger) lastFinishedTakeovers() (sorted []Takeover, lostBelow map[HostID]uint32) {
	lostBelow = map[HostID]uint32{}
	for _, t := range slices.Backward(l.takeovers.all) {
		if lostBelow[t.From] == 0 && !l.Pending(t) {
			lostBelow[t.From] = t.version()
			sorted = append(sorted, t)
		}
	}

	slices.Reverse(sorted)
	return sorted, lostBelow
}

// dueCandidate returns the candidate base in the form that is due. Only a checkpoint may follow a checkpoint, even an
// unread one: a host that compacted for a later plain base would go back to the checkpoint.
func (l *Ledger) dueCandidate(env Inputs) candidateBase {
	candidate := l.candidateBase()
	switch {
	case candidate.wire == nil, env.TakeoversToKeep == 0 && (l.HasCheckpoint() || l.checkpointUnread):
		return candidateBase{}
	case env.TakeoversToKeep > 0:
		candidate.wire = l.asCheckpoint(*candidate.base, env).encode(addrFamily(l.wholeRange.Addr()))
		candidate.digest = digestOf(candidate.wire)
	}
	return candidate
}

// acceptedGrants returns the grants that their recipients have accepted, explicitly or by granting part of them onward.
// The others may still become void.
func (l *Ledger) acceptedGrants() (out []Grant) {
	// Go from the newest grant to the oldest, so that a host's onward grants are known before the grant that it
	// received.
	byVersion := slices.Clone(l.validGrants)
	slices.SortFunc(byVersion, func(a, b Grant) int { return cmp.Compare(b.Version, a.Version) })

	// regranted holds, by donor, the prefixes of the grants that count as accepted.
	regranted := map[HostID][]netip.Prefix{}
	for _, g := range byVersion {
		if g.From.IsZero() || l.hasAcceptFact[g] || slices.ContainsFunc(regranted[g.To], g.Prefix.Overlaps) {
			out = append(out, g)
			regranted[g.From] = append(regranted[g.From], g.Prefix)
		}
	}
	return out
}

// isPlausibleBase reports whether the [Base] that v proposes, a snapshot of who owns what, was accurate at some time.
// Paxos can oblige a voter to accept an earlier proposal, although grants have been made since and it would now compute
// another base. It makes this check first, so that a malicious proposer cannot invent ownership.
//
// Each block must be backed by an accepted grant or by l.base, the last decided base, and must not be older than that.
func (l *Ledger) isPlausibleBase(v Proposal) bool {
	// The base must be readable, name the current voters, and neither omit nor invent a takeover.
	proposed := l.findBase(l.openElection.instance, v)
	unknown := func(t Takeover) bool { return !l.isValidTakeover(t) }
	if proposed == nil || !slices.Equal(v.Hosts, l.voters) || !proposed.includesTakeovers(l.takeovers.all) ||
		slices.ContainsFunc(proposed.Takeovers, unknown) {
		return false
	}

	// Collect what each host has held at each version. An address's version rises each time it changes hands.
	type tenure struct {
		owner   HostID
		version uint32
	}
	heldAt := map[tenure][]netip.Prefix{}
	for _, g := range l.acceptedGrants() {
		key := tenure{g.To, g.Version}
		heldAt[key] = append(heldAt[key], g.Prefix)
	}
	for _, p := range l.base.Blocks {
		key := tenure{p.Owner, p.Version}
		heldAt[key] = append(heldAt[key], p.Prefix)
	}
	for k, ps := range heldAt {
		heldAt[k] = mergeAdjacent(prefixes.Outermost(ps))
	}

	var covered []netip.Prefix
	for _, block := range proposed.Blocks {
		// Reject a block if l.base has a later owner for any of it, or has settled a conflict against it.
		overrules := func(settled Block) bool {
			lostConflict := block.Version == settled.Version && block.Owner != settled.Owner
			return block.Version < settled.Version || lostConflict
		}
		if slices.ContainsFunc(partsOverlapping(l.base.Blocks, block.Prefix), overrules) {
			return false
		}

		// Its owner must have held all of it at that version.
		held := heldAt[tenure{block.Owner, block.Version}]
		if !slices.ContainsFunc(held, func(o netip.Prefix) bool { return prefixes.Contains(o, block.Prefix) }) {
			return false
		}
		covered = append(covered, block.Prefix)
	}

	// The blocks must cover the whole range.
	return slices.Equal(mergeAdjacent(prefixes.Outermost(covered)), []netip.Prefix{l.wholeRange})
}

// countNewlyCovered counts the facts that b would make obsolete, and that the current base does not.
func (l *Ledger) countNewlyCovered(b *Base) (n int) {
	for _, f := range l.facts {
		switch f.Kind {
		case FactGrant, FactAccept:
			if b.coversGrant(f.Grant) && !l.base.coversGrant(f.Grant) {
				n++
			}
		case FactVote:
			// Count the votes of earlier instances, except those that are obsolete already or prove the current base.
			if f.Vote.Instance < b.Instance && slices.Contains(l.instances[f.Vote.Instance].voters, f.By) &&
				!l.Obsolete(f) &&
				!l.MustRetain(f) {
				n++
			}
		}
	}
	return n
}

// BaseChunks returns the base as chunks authored by this host.
func (l *Ledger) BaseChunks() []Fact {
	if l.Base() == nil {
		return nil
	}
	return splitIntoChunks(l.self, l.baseValue().Digest, l.base.encode(addrFamily(l.wholeRange.Addr())))
}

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

// computeCandidateBase returns the base that this host would propose: a snapshot of the current ownership, which
// replaces the facts behind it once the voters have decided on its digest. Hosts with the same state compute the same
// one. The result is zero while no snapshot can be taken.
func (l *Ledger) computeCandidateBase() (candidate candidateBase) {
	// The range must have been divided between its first owners. The snapshot must also wait until all decided
	// takeovers of dead hosts are complete, and the space that they missed (l.orphaned) is reclaimed: both need the old
	// facts.
	if !l.pastSeeding() || !l.ring.Seeded() || len(l.orphaned) > 0 || !l.predecessorsComplete(len(l.takeovers.all)) {
		return candidate
	}

	base := &Base{Instance: l.openElection.instance, Voters: slices.Clone(l.voters)}
	// For each dead host, keep only the last takeover that is not pending. Every block of addresses has a version that
	// rises with each transfer, and a takeover claims those of the dead host's blocks that are below its own version.
	lastVersion := map[HostID]uint32{}
	for _, t := range slices.Backward(l.takeovers.all) {
		if lastVersion[t.From] == 0 && !l.Pending(t) {
			lastVersion[t.From], base.Takeovers = t.version(), append(base.Takeovers, t)
		}
	}
	slices.Reverse(base.Takeovers)

	// Apply the accepted grants to the previous base. A grant that is not accepted yet may still become void, so its
	// addresses stay with the donor.
	ring, _ := NewRing(l.wholeRange, l.base.Blocks, l.acceptedGrants())
	base.Blocks = ring.parts
	// A part that is older than its owner's takeover still waits for its new owner, and so does the base.
	if slices.ContainsFunc(base.Blocks, func(p Block) bool { return p.Version < lastVersion[p.Owner] }) {
		return candidate
	}

	candidate.base, candidate.wire = base, base.encode(addrFamily(l.wholeRange.Addr()))
	candidate.digest, candidate.newlyCovered = digestOf(candidate.wire), l.countNewlyCovered(base)
	return candidate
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

// isPlausibleBase reports whether the base that v proposes was accurate at some time, even if it differs from this
// host's state. A voter checks this before it accepts a base that it would not have proposed itself, so that a
// malicious proposer cannot invent ownership.
func (l *Ledger) isPlausibleBase(v Proposal) bool {
	// The base must be readable, name the current voters, and neither omit nor invent a takeover.
	base := l.findBase(l.openElection.instance, v)
	unknown := func(t Takeover) bool { return !l.isValidTakeover(t) }
	if base == nil || !slices.Equal(v.Hosts, l.voters) || !base.includesTakeovers(l.takeovers.all) ||
		slices.ContainsFunc(base.Takeovers, unknown) {
		return false
	}

	// Collect what each host has held at each version, by an accepted grant or in the current base.
	heldAt := map[Block][]netip.Prefix{} // keyed by owner and version, without a prefix
	for _, g := range l.acceptedGrants() {
		key := Block{Owner: g.To, Version: g.Version}
		heldAt[key] = append(heldAt[key], g.Prefix)
	}
	for _, p := range l.base.Blocks {
		key := Block{Owner: p.Owner, Version: p.Version}
		heldAt[key] = append(heldAt[key], p.Prefix)
	}
	for k, ps := range heldAt {
		heldAt[k] = mergeAdjacent(prefixes.Outermost(ps))
	}

	var covered []netip.Prefix
	for _, part := range base.Blocks {
		// Reject ownership that the current base has superseded, even though the intervening facts are gone, and
		// ownership that lost a conflict in it.
		if slices.ContainsFunc(partsOverlapping(l.base.Blocks, part.Prefix), func(o Block) bool {
			lostConflict := part.Version == o.Version && part.Owner != o.Owner
			return part.Version < o.Version || lostConflict
		}) {
			return false
		}

		granted := heldAt[Block{Owner: part.Owner, Version: part.Version}]
		if !slices.ContainsFunc(granted, func(o netip.Prefix) bool { return prefixes.Contains(o, part.Prefix) }) {
			return false
		}
		covered = append(covered, part.Prefix)
	}

	// The parts must cover the whole range.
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

package ipam

import (
	"cmp"
	"net/netip"

	"weft/internal/prefixes"
)

// chainTrie is a binary trie of the chain states of an aligned block: either all its addresses share one state, or
// each half has its own. Grants are aligned too, so each applies to whole blocks. Halves that reach the same state
// are merged.
type chainTrie struct {
	chainHead
	halves *[2]chainTrie // nil: all addresses are in that state
}

// chainHead is the head of an address's chain of grants. The zero state precedes the seed.
type chainHead struct {
	version     uint32
	owner, from Owner
}

// afterGrant returns the state after a grant, and the competing recipient that won over the grant's, if any.
func (s chainHead) afterGrant(g Grant) (next chainHead, winner Owner) {
	takesOver := g.Takeover() && s.version > 0
	switch {
	case s.version < g.Version && (s.owner == g.From || takesOver):
		return chainHead{version: g.Version, owner: g.To, from: g.From}, winner
	case s.version == g.Version && s.from == g.From && s.owner != g.To:
		return s, s.owner
	}
	return s, winner
}

// applyGrant applies g to the block at the prefix at. Grants must be ordered by version and then by recipient, so that
// all hosts agree on the first one that continues a chain. It returns the competing recipient that won over g's,
// if any, and whether g advanced any address.
func (sp *chainTrie) applyGrant(g Grant, at netip.Prefix) (winner Owner, stepped bool) {
	if !at.Overlaps(g.Prefix) {
		return winner, false
	}

	if sp.halves == nil {
		next, winner := sp.afterGrant(g)
		if next == sp.chainHead || prefixes.Contains(g.Prefix, at) {
			stepped = next != sp.chainHead
			sp.chainHead = next
			return winner, stepped
		}
		sp.halves = &[2]chainTrie{{chainHead: sp.chainHead}, {chainHead: sp.chainHead}}
	}

	low, high := halves(at)
	winner, stepped = sp.halves[0].applyGrant(g, low)
	other, steppedHigh := sp.halves[1].applyGrant(g, high)
	if !other.IsZero() {
		winner = other
	}

	if h := sp.halves; h[0].halves == nil && h[0] == h[1] {
		*sp = h[0]
	}
	return winner, stepped || steppedHigh
}

// appendParts appends what is owned of the block.
func (sp *chainTrie) appendParts(out []Part, at netip.Prefix) []Part {
	if sp.halves == nil {
		if !sp.owner.IsZero() {
			out = append(out, Part{Prefix: at, Owner: sp.owner, Version: sp.version})
		}
		return out
	}

	low, high := halves(at)
	n := len(out)
	out = sp.halves[1].appendParts(sp.halves[0].appendParts(out, low), high)
	if len(out) == n+2 && out[n].Prefix == low && out[n+1] == (Part{high, out[n].Owner, out[n].Version}) {
		out[n].Prefix, out = at, out[:n+1]
	}
	return out
}

// compareForApply is the order that apply requires.
func compareForApply(a, b Grant) int {
	return cmp.Or(cmp.Compare(a.Version, b.Version),
		a.To.Compare(b.To), a.From.Compare(b.From), a.Prefix.Compare(b.Prefix))
}

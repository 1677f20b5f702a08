package ipam

import (
	"cmp"
	"net/netip"

	"weft/internal/prefixes"
)

// chainTrie is a binary trie of the chain heads of an aligned block: either all its addresses share one head, or each
// half has its own. Grants are aligned too, so each applies to whole blocks. Halves that reach the same head are
// merged.
type chainTrie struct {
	chainHead
	halves *[2]chainTrie // nil: all addresses have the same head
}

// chainHead is the last grant in an address's chain. The zero value precedes the seed.
type chainHead struct {
	version     uint32
	owner, from HostID
}

// afterGrant returns the head after g, which is unchanged unless g continues the chain. If the same donor has granted
// the same version to another host, winner is that host.
func (h chainHead) afterGrant(g Grant) (next chainHead, winner HostID) {
	// A takeover continues the chain whoever the owner is, because the dead host's last grants may be void.
	takesOver := g.Takeover() && h.version > 0
	switch {
	case h.version < g.Version && (h.owner == g.From || takesOver):
		return chainHead{version: g.Version, owner: g.To, from: g.From}, winner
	case h.version == g.Version && h.from == g.From && h.owner != g.To:
		return h, h.owner
	}
	return h, winner
}

// applyGrant replays the grant g on this node of the trie, which stands for the addresses of block. For each address,
// the trie holds its chainHead: the last grant that has taken effect there, and so its owner. Grants must come ordered
// by version and then by recipient, so that all hosts agree which of two competing ones is first.
//
// tookEffect reports whether g has moved any address. rival is the host to which the donor has already given some of
// them at the same version, if it has.
func (t *chainTrie) applyGrant(g Grant, block netip.Prefix) (rival HostID, tookEffect bool) {
	if !block.Overlaps(g.Prefix) {
		return HostID{}, false
	}

	// All addresses of a leaf share one head. It is split only if the grant moves some of them, but not all.
	if t.halves == nil {
		var next chainHead
		next, rival = t.afterGrant(g)
		switch {
		case next == t.chainHead:
			return rival, false
		case prefixes.Contains(g.Prefix, block):
			t.chainHead = next
			return rival, true
		}
		t.halves = &[2]chainTrie{{chainHead: t.chainHead}, {chainHead: t.chainHead}}
	}

	low, high := prefixes.Halves(block)
	lowRival, movedLow := t.halves[0].applyGrant(g, low)
	highRival, movedHigh := t.halves[1].applyGrant(g, high)

	// Two leaves that now have the same head become one again, which keeps the trie small.
	if h := t.halves; h[0].halves == nil && h[0] == h[1] {
		*t = h[0]
	}
	return cmp.Or(highRival, lowRival), movedLow || movedHigh
}

// appendParts appends the owned parts of the block at the prefix at, in order.
func (t *chainTrie) appendParts(out []Block, at netip.Prefix) []Block {
	if t.halves == nil {
		if !t.owner.IsZero() {
			out = append(out, Block{Prefix: at, Owner: t.owner, Version: t.version})
		}
		return out
	}

	low, high := prefixes.Halves(at)
	n := len(out)
	out = t.halves[1].appendParts(t.halves[0].appendParts(out, low), high)
	// Halves that differ only in their donor are separate in the trie, but form one part.
	if len(out) == n+2 && out[n].Prefix == low && out[n+1] == (Block{high, out[n].Owner, out[n].Version}) {
		out[n].Prefix, out = at, out[:n+1]
	}
	return out
}

// compareForApply is the order that applyGrant requires.
func compareForApply(a, b Grant) int {
	return cmp.Or(cmp.Compare(a.Version, b.Version),
		a.To.Compare(b.To), a.From.Compare(b.From), a.Prefix.Compare(b.Prefix))
}

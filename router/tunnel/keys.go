package tunnel

import (
	"fmt"
	"slices"

	"weft/api/report"
	"weft/mesh"
	"weft/peer"
)

// A record can claim any WireGuard key, and fake hosts are cheap to create. If two hosts shared a key on the device,
// one would receive the other's packets. So each key has one owner, and other claimants get no tunnel.

// KeyConflict describes a host that claims another host's WireGuard key.
type KeyConflict struct {
	Host   peer.ID
	Owner  peer.ID // whose key it is
	Proven bool    // Owner has proven possession of the key; otherwise neither has
}

func (c KeyConflict) Error() string {
	why := "and neither proves that it has it"
	if c.Proven {
		why = "which has proven that it has it"
	}
	return fmt.Sprintf("host %v names the WireGuard key of %v, %s: %v gets no tunnel", c.Host, c.Owner, why, c.Host)
}

// KeyOwners assigns each WireGuard key to one host, regardless of the order of hosts. It prefers a host that proves
// possession of the key (early builds do not), then the one that holds reports as configured on the device, then the
// lower ID. This host's own key belongs to none of hosts. The disputes are sorted by host.
func KeyOwners(
	hosts []mesh.Host, self peer.ID, own peer.Key, holds func(peer.Key, peer.ID) bool,
) (map[peer.Key]peer.ID, []KeyConflict) {
	outranks := func(a, b *mesh.Host) bool {
		if p := a.Record.ProvesKey(); p != b.Record.ProvesKey() {
			return p
		}
		for _, h := range []*mesh.Host{a, b} {
			if holds(h.Record.WireGuard, h.ID) {
				return h.ID == a.ID
			}
		}
		return a.ID.Compare(b.ID) < 0
	}

	// Find the best claimant of each key.
	best := make(map[peer.Key]*mesh.Host, len(hosts))
	for i := range hosts {
		h := &hosts[i]
		if rival, taken := best[h.Record.WireGuard]; !taken || outranks(h, rival) {
			best[h.Record.WireGuard] = h
		}
	}

	owners := make(map[peer.Key]peer.ID, len(best))
	for k, h := range best {
		owners[k] = h.ID
	}
	owners[own] = self

	// Every other claimant is in dispute with the owner.
	var disputes []KeyConflict
	for _, h := range hosts {
		k := h.Record.WireGuard
		if owner := owners[k]; owner != h.ID {
			proven := owner == self || best[k].Record.ProvesKey()
			disputes = append(disputes, KeyConflict{Host: h.ID, Owner: owner, Proven: proven})
		}
	}
	slices.SortFunc(disputes, func(a, b KeyConflict) int { return a.Host.Compare(b.Host) })
	return owners, disputes
}

// maxDisputes limits the disputes listed in the status, since fake hosts can create any number.
const maxDisputes = 4

// DisputeNotices formats disputes for the operator.
func DisputeNotices(disputes []KeyConflict) []report.Notice {
	var out []string
	for _, d := range disputes[:min(len(disputes), maxDisputes)] {
		out = append(out, d.Error())
	}
	if n := len(disputes) - len(out); n > 0 {
		out = append(out, fmt.Sprintf("%d more hosts name WireGuard keys of others: they get no tunnel", n))
	}
	return report.NewNotices(report.NoticeKeyConflict, "", out...)
}

// reportNewDisputes reports each new dispute to the mesh once. applyMu is held.
func (m *Manager) reportNewDisputes(disputes []KeyConflict) {
	current := make(map[KeyConflict]bool, len(disputes))
	for _, d := range disputes {
		current[d] = true
		if !m.disputes[d] {
			m.mesh.RejectKey(d.Host, d)
		}
	}
	m.disputes = current
}

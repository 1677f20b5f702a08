package membership

import (
	"log/slog"
	"net/netip"

	"weft/ipam"
	"weft/peer"
)

// recordedGrant is this host's last grant of address space, as RecoveryFile holds it: see addrspace.Options.LastGrant.
type recordedGrant struct {
	Prefix  netip.Prefix `json:"prefix"`
	Version uint32       `json:"version"`
	To      string       `json:"to"`
}

func recordGrant(g ipam.Grant) recordedGrant {
	if g.To.IsZero() {
		return recordedGrant{}
	}
	return recordedGrant{Prefix: g.Prefix, Version: g.Version, To: g.To.String()}
}

// LastGrant returns the last addresses that this host has given to a peer, according to the recovery file, or the zero
// value. That file is separate from the state file, which may be an old copy that still lists those addresses as this
// host's. So the router does not trust a possibly stale state that lacks this grant, even if a peer confirms it.
func (m Membership) LastGrant(dir string, self peer.ID, log *slog.Logger) ipam.Grant {
	// A host that is joining, or has just created its mesh, has granted nothing. Its recovery file may belong to an
	// earlier mesh that had the same password.
	if m.Newcomer || m.Founded {
		return ipam.Grant{}
	}

	// A missing file, or one without a grant, is normal and needs no warning.
	rec, err := readRecovery(dir, m.Secret.MeshID())
	var to peer.ID
	if err == nil && rec.LastGrant != (recordedGrant{}) {
		to, err = peer.ParseID(rec.LastGrant.To)
	}
	if err != nil {
		log.Warn("cannot read this host's last grant, so any peer can confirm its state", "err", err)
	}
	if err != nil || to.IsZero() {
		return ipam.Grant{}
	}

	return ipam.Grant{
		Prefix:  rec.LastGrant.Prefix,
		From:    ipam.HostID(self),
		To:      ipam.HostID(to),
		Version: rec.LastGrant.Version,
	}
}

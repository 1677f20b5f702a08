package addrspace

import (
	"crypto/ed25519"
	"errors"
	"fmt"
	"net/netip"
	"slices"

	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// ownershipProofs returns the signed oplog entries that the host to must store when it is granted blocks, and does not
// have yet. They are the earlier grants of those blocks, and keep proving its ownership after the former owners'
// oplogs have been deleted.
//
// leaver is a host that is leaving the mesh, or zero. Its oplog will be deleted although decisions depend on its votes,
// so its other facts are included too. So are all copies that any host keeps of another's facts, whose originals may
// be gone already.
func (v *ringView) ownershipProofs(blocks []netip.Prefix, to, leaver peer.ID) (proofs [][]byte) {
	have := v.payloadsIn(to)

	// Folded.Source has each IPAM fact of all oplogs, with the signed entry that states it.
	for _, source := range v.Folded.Source {
		fact, author, isCopy := source.Fact, source.Entry.Author, source.Key != nil
		isTransfer := fact.Kind == ipam.FactGrant || fact.Kind == ipam.FactAccept
		provesBlocks := isTransfer && slices.ContainsFunc(blocks, fact.Grant.Prefix.Overlaps)
		mustOutliveLeaver := !leaver.IsZero() && (author == leaver || isCopy)
		isRelevant := provesBlocks || mustOutliveLeaver
		if !isRelevant || author == to || !v.isWorthCopying(fact) {
			continue
		}

		key, known := v.signerKey(source)
		if !known {
			continue
		}
		if p := payload.EncodeKept(key, source.Entry); !have[string(p)] {
			have[string(p)] = true
			proofs = append(proofs, p)
		}
	}
	return proofs
}

// isWorthCopying reports whether a fact is of use in another host's oplog, once its author's is gone.
func (v *ringView) isWorthCopying(fact ipam.Fact) bool {
	switch fact.Kind {
	case ipam.FactTakeoverConfirmed, ipam.FactCandidacy: // these mean nothing once their author was reset
		return false
	case ipam.FactBase: // the voters keep the base
		return false
	case ipam.FactVote:
		return v.Ledger.DependsOn(fact)
	}
	return !v.Ledger.Obsolete(fact)
}

// signerKey returns the identity key of the host that signed a fact, and whether it is known. A copy of the fact
// includes that key, so that it can be verified after the host is forgotten.
func (v *ringView) signerKey(source payload.Source) (key []byte, known bool) {
	key = source.Key
	if key == nil {
		signer, _ := v.State.Host(source.Entry.Author)
		key = signer.Record.Identity
	}
	return key, len(key) == ed25519.PublicKeySize
}

// payloadsIn returns the set of the payloads in a host's oplog.
func (v *ringView) payloadsIn(id peer.ID) map[string]bool {
	payloads := map[string]bool{}
	for _, e := range v.State.Logs[id] {
		payloads[string(e.Payload)] = true
	}
	return payloads
}

// acceptanceDrafts checks the addresses that another host, the donor, offers to this one, and returns the entries that
// this host must append to its oplog to accept them. The donor is not trusted, and any error rejects the whole offer.
//
// An offer has grants, the donor's signed entries that each give away a prefix, and proofs. Those are copies of the
// earlier entries by which the donor got the addresses, and outlive the oplogs that they came from.
//
// donorKey is the donor's public key. leaver is the donor if it is leaving the mesh, and otherwise zero.
func (v *ringView) acceptanceDrafts(donorKey []byte, offer payload.Gift, leaver peer.ID) ([]oplog.Draft, error) {
	acceptances, granted, err := v.checkGrants(donorKey, offer)
	if err != nil {
		return nil, err
	}
	proofs, err := v.selectProofs(offer.Proofs, granted, leaver)
	if err != nil {
		return nil, err
	}

	// Skip what the oplog has already, so that a repeated offer adds nothing.
	var drafts []oplog.Draft
	have := v.payloadsIn(v.State.Self)
	for _, p := range append(acceptances, proofs...) {
		if !have[string(p)] {
			have[string(p)] = true
			drafts = append(drafts, ipamDraft(p))
		}
	}

	// Peers must not be able to fill the oplog, or to take the room that this host needs to take over dead hosts.
	fits := countRingEntries(v.State)+len(drafts) <= maxLogToAccept && v.ownBudget().canSpare(len(drafts))
	if len(drafts) > 0 && !fits {
		return nil, errRingLogFull
	}
	return drafts, nil
}

// checkGrants verifies each grant of an offer, and returns the payloads that accept them and the prefixes they give.
func (v *ringView) checkGrants(
	donorKey []byte,
	offer payload.Gift,
) (acceptances [][]byte, granted []netip.Prefix, _ error) {
	if len(donorKey) != ed25519.PublicKeySize {
		return nil, nil, errors.New("the donor's identity key is unknown")
	}

	for _, entry := range offer.Grants {
		// An acceptance quotes the donor's entry. Parsing verifies the signature, and that the grant is to this host.
		acceptance := payload.EncodeCarried(donorKey, entry)
		grant, err := payload.ParseGrant(v.State.Self, acceptance, v.meshID)
		switch requested := offer.In; {
		case err != nil:
			return nil, nil, err
		case !v.Ledger.MayAccept(grant):
			return nil, nil, fmt.Errorf("%v granted %v, which it no longer owns", entry.Author, grant.Prefix)
		case requested.IsValid() && !prefixes.Contains(requested, grant.Prefix):
			return nil, nil, fmt.Errorf("%v granted %v, but the request was for space in %v",
				entry.Author, grant.Prefix, requested)
		}
		acceptances = append(acceptances, acceptance)
		granted = append(granted, grant.Prefix)
	}
	return acceptances, granted, nil
}

// selectProofs returns those of the offered proofs that this host would itself have chosen for the granted prefixes. It
// drops the others, because stored entries cannot be withdrawn. A proof that copies an entry that is unknown here is
// an error: this host is behind, and cannot judge the offer yet. For leaver, see ownershipProofs.
func (v *ringView) selectProofs(offered [][]byte, granted []netip.Prefix, leaver peer.ID) (selected [][]byte, _ error) {
	needed := map[string]bool{}
	for _, proof := range v.ownershipProofs(granted, v.State.Self, leaver) {
		needed[string(proof)] = true
	}
	knownEntries := map[string]bool{}
	for _, source := range v.Folded.Source {
		knownEntries[string(source.Entry.Raw())] = true
	}

	for _, proof := range offered {
		// The first byte must mark it as a copy. Any other payload would be parsed as a statement by this host.
		if len(proof) < 1 || proof[0] != payload.GrantKept {
			return nil, payload.ErrMalformed
		}
		original, err := payload.ParseFact(v.State.Self, oplog.Entry{Author: v.State.Self, Payload: proof}, v.meshID)
		switch {
		case err != nil:
			return nil, err
		case needed[string(proof)]:
			selected = append(selected, proof)
		case !knownEntries[string(original.Entry.Raw())]:
			return nil, errMissingEntry
		}
	}
	return selected, nil
}

// maxArchivers is how many voters keep copies of a departed host's facts. maxCopies limits the copies written per
// reconciliation.
const (
	maxArchivers = 2
	maxCopies    = 64
)

// departedFactCopies returns copies of the entries in departed hosts' oplogs that decisions depend on, because those
// oplogs will be deleted. Only the first reachable voters keep such copies. Proofs of ownership are kept by the
// owners.
func (v *ringView) departedFactCopies(env ipam.Inputs) []oplog.Draft {
	var archivers []ipam.HostID
	for _, o := range v.Ledger.Voters() {
		if env.Alive(o) && !env.WasReset(o) && len(archivers) < maxArchivers {
			archivers = append(archivers, o)
		}
	}

	// If no voter is reachable, every host keeps copies.
	if len(archivers) > 0 && !slices.Contains(archivers, ipam.HostID(v.State.Self)) {
		return nil
	}

	var drafts []oplog.Draft
	var have map[string]bool
	hasBaseChunks := false
	for _, source := range v.Folded.Source {
		if !v.wasReset(source.StoredBy()) || !v.Ledger.DependsOn(source.Fact) {
			continue
		}

		// Chunks need no signature, so this host writes its own below.
		if source.Fact.Kind == ipam.FactBase {
			hasBaseChunks = true
			continue
		}

		key, known := v.signerKey(source)
		if !known {
			continue
		}

		// Index this host's oplog only when there is something to copy, which is rare.
		if have == nil {
			have = v.payloadsIn(v.State.Self)
		}
		if p := payload.EncodeKept(key, source.Entry); !have[string(p)] {
			have[string(p)] = true
			drafts = append(drafts, ipamDraft(p))
		}
	}

	if hasBaseChunks {
		drafts = append(drafts, v.missingBaseChunks()...)
	}
	return drafts
}

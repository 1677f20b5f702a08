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

// noLeaver is the leaver argument for an ordinary grant, whose donor stays in the mesh.
var noLeaver peer.ID

// ownershipProofs returns the proofs that a recipient of address blocks must store and does not have yet. A proof is a
// copy of another host's signed oplog entry, here an earlier grant or acceptance of those blocks. It shows how the
// recipient came to own them, even after the former owners' oplogs have been deleted.
//
// leaver is the donor if that is leaving the mesh, and otherwise zero. Its oplog will be deleted, so the result then
// also has its other facts that still matter, such as votes. It also has the facts that any host keeps as copies,
// because their originals may be gone already.
func (v *ringView) ownershipProofs(blocks []netip.Prefix, recipient, leaver peer.ID) (proofs [][]byte) {
	have := v.payloadsIn(recipient)

	// Folded.Source has each IPAM fact of all oplogs, with the signed entry that states it. Only a copy carries its
	// signer's key.
	for _, source := range v.Folded.Source {
		fact, author, isCopy := source.Fact, source.Entry.Author, source.Key != nil
		isTransfer := fact.Kind == ipam.FactGrant || fact.Kind == ipam.FactAccept
		provesBlocks := isTransfer && slices.ContainsFunc(blocks, fact.Grant.Prefix.Overlaps)
		mustOutliveLeaver := !leaver.IsZero() && (author == leaver || isCopy)
		isRelevant := provesBlocks || mustOutliveLeaver
		if !isRelevant || author == recipient || !v.isWorthCopying(fact) {
			continue
		}

		// Without the signer's key, no host could verify the copy.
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

// checkGrants verifies each grant of addresses that a donor offers to this host. It returns the oplog payloads that
// accept them, and the prefixes that they give. offer.In does not come from the donor: it has the subnets that this
// host has requested, if any.
func (v *ringView) checkGrants(
	donorKey []byte,
	offer payload.Gift,
) (acceptances [][]byte, granted []netip.Prefix, _ error) {
	if len(donorKey) != ed25519.PublicKeySize {
		return nil, nil, errors.New("the donor's identity key is unknown")
	}

	for _, entry := range offer.Grants {
		// Build the acceptance, which quotes the donor's entry and key, and parse it as every other host will. That
		// verifies the signature, and that the grant is to this host.
		acceptance := payload.EncodeCarried(donorKey, entry)
		grant, err := payload.ParseGrant(v.State.Self, acceptance, v.meshID)
		contains := func(subnet netip.Prefix) bool { return prefixes.Contains(subnet, grant.Prefix) }
		switch {
		case err != nil:
			return nil, nil, err
		case !v.Ledger.MayAccept(grant):
			return nil, nil, fmt.Errorf("%v granted %v, which it no longer owns", entry.Author, grant.Prefix)
		case len(offer.In) > 0 && !slices.ContainsFunc(offer.In, contains):
			return nil, nil, fmt.Errorf("%v granted %v, which was not requested", entry.Author, grant.Prefix)
		}
		acceptances = append(acceptances, acceptance)
		granted = append(granted, grant.Prefix)
	}
	return acceptances, granted, nil
}

// selectProofs chooses which of a donor's proofs this host stores along with the granted prefixes. A proof is a copy of
// a signed oplog entry, such as the earlier grant by which the donor got the addresses. For leaver, see
// ownershipProofs.
//
// A stored entry cannot be withdrawn, and the donor is not trusted. So this host works out from its own view of the
// oplogs which proofs it needs, and keeps only those. The offer shows whether that view is complete: if it copies an
// entry that has not arrived here, the error is errMissingEntry, and the grants can be accepted only after a sync.
func (v *ringView) selectProofs(offered [][]byte, granted []netip.Prefix, leaver peer.ID) (selected [][]byte, _ error) {
	needed := map[string]bool{}
	for _, proof := range v.ownershipProofs(granted, v.State.Self, leaver) {
		needed[string(proof)] = true
	}

	// Index the signed IPAM entries of all oplogs that this host has.
	knownEntries := map[string]bool{}
	for _, source := range v.Folded.Source {
		knownEntries[string(source.Entry.Raw())] = true
	}

	for _, proof := range offered {
		// The first byte must mark it as a copy. Any other payload would count as a statement by this host itself.
		if len(proof) < 1 || proof[0] != payload.GrantKept {
			return nil, payload.ErrMalformed
		}

		original, err := v.parseAsOwnEntry(proof)
		switch {
		case err != nil:
			return nil, err
		case needed[string(proof)]:
			selected = append(selected, proof)
		case !knownEntries[string(original.Entry.Raw())]:
			return nil, errMissingEntry
		}
		// Any other proof is known but not needed, and is dropped.
	}
	return selected, nil
}

// parseAsOwnEntry verifies and parses an IPAM payload as every host does once it is in this host's oplog. For a copy,
// the result is the original: the other host's signed entry, and the fact that it states.
func (v *ringView) parseAsOwnEntry(body []byte) (payload.Source, error) {
	return payload.ParseFact(v.State.Self, oplog.Entry{Author: v.State.Self, Payload: body}, v.meshID)
}

// maxArchivers is how many voters keep copies of a departed host's facts. maxCopies limits the copies written per
// reconciliation.
const (
	maxArchivers = 2
	maxCopies    = 64
)

// departedFactCopies preserves what the voters' decisions depend on, such as votes, from the oplogs of hosts that have
// left with `weft reset`. Those oplogs will be deleted, so it returns copies for this host to append to its own. Only
// the first maxArchivers reachable voters do that. The entries that prove ownership are kept by the owners.
func (v *ringView) departedFactCopies(env ipam.Inputs) []oplog.Draft {
	var archivers []ipam.HostID
	for _, o := range v.Ledger.Voters() {
		if env.Alive(o) && !env.WasReset(o) && len(archivers) < maxArchivers {
			archivers = append(archivers, o)
		}
	}

	// If no voter is reachable, every host keeps copies.
	if len(archivers) > 0 && !slices.Contains(archivers, v.self()) {
		return nil
	}

	var drafts []oplog.Draft
	var have map[string]bool
	hasBaseChunks := false
	for _, source := range v.Folded.Source { // each IPAM fact of all oplogs
		if !v.wasReset(source.StoredBy()) || !v.Ledger.DependsOn(source.Fact) {
			continue
		}

		// This is a chunk of the base, the agreed snapshot of who owns what. It needs no signature, so this host writes
		// the chunks itself below.
		if source.Fact.Kind == ipam.FactBase {
			hasBaseChunks = true
			continue
		}

		// No host could verify a copy without the signer's key. Each reconciliation tries again.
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

package addrspace

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
)

// AppendPendingFacts takes this host's next step in the mesh's agreement on who owns which addresses. Each
// reconciliation calls it. It notes which hosts are present, starts a ballot if one is due, and appends the resulting
// facts, such as votes and acceptances of grants, to this host's oplog. Finally, it forgets the former hosts on which
// nothing depends any more.
func (sp *Manager) AppendPendingFacts() []error {
	sp.appendMu.Lock()
	defer sp.appendMu.Unlock()

	ring, err := sp.currentRing()
	if err != nil {
		return nil // this host has not joined its mesh yet
	}
	sp.recordVoterLoss(ring)

	// The voters may have decided on a checkpoint, a snapshot of the ring that drops the history of former hosts. Old
	// releases cannot read one, so they must be shut out before this host acts on it.
	if err := sp.adoptCheckpoint(ring); err != nil {
		return []error{err}
	}

	sp.mu.Lock()
	sp.presence.recordLiveness(ring.State)
	// Forget having met the hosts whose records are gone, since a checkpoint may not show that they were removed. If
	// such a record comes back, its host then counts as half-joined, and no takeover waits for it.
	if ring.Ledger.HasCheckpoint() {
		sp.presence.dropForgotten(ring.State)
	}

	// Write nothing while the state may be stale, because this host could contradict votes that it has forgotten. Write
	// nothing during `weft reset` either, until the step in which this host resigns as a voter, which takes its vote.
	pausedForReset := sp.resetting && !sp.leaving
	if sp.refreshStalenessLocked() != "" || pausedForReset {
		sp.mu.Unlock()
		return nil
	}

	env := sp.envLocked(ring)
	sp.proposer.rtt = sp.votersRTT(ring.Ledger)

	// Start a ballot if one is due, unless the mesh has used up its limited number of decisions. In case it fails,
	// reconcile again just after the next one is due.
	var retryAfter time.Duration
	if ring.checkInstancesLeft() == nil {
		retryAfter, env.Start = sp.proposer.startBallotIfDue(ring.Ledger, env, time.Now())
	}
	if env.Start {
		time.AfterFunc(retryAfter+10*time.Millisecond, sp.opts.RequestReconcile)
	}
	halfJoined := sp.presence.halfJoinedHosts(ring)
	sp.mu.Unlock()

	errs := sp.appendFacts(ring, env)
	sp.mesh.ForgetHosts(ring.State, append(ring.forgettableHosts(), halfJoined...))
	return errs
}

// appendFacts writes the facts that follow from ring and env. mu is not held, so grants may be made concurrently.
// Each step appends separately, so that this host votes even if grants or copies do not fit.
func (sp *Manager) appendFacts(ring *ringView, env ipam.Inputs) []error {
	sp.makeRoomForExpired(ring)
	errs := sp.acceptWaiting(ring)
	copies := append(ring.departedFactCopies(env), sp.compactOplog(ring)...)
	if err := sp.appendEntries(copies[:min(len(copies), maxCopies)]); err != nil {
		errs = append(errs, fmt.Errorf("store copies of IPAM proofs: %w", err))
	}
	errs = append(errs, sp.appendNext(ring, env)...)
	return slices.DeleteFunc(errs, func(err error) bool { return err == nil })
}

// acceptWaiting accepts the grants that this host has found in their donors' oplogs, as when a donor's reply was lost.
// errs may contain nils, which the caller drops.
func (sp *Manager) acceptWaiting(ring *ringView) (errs []error) {
	var drafts []oplog.Draft
	for _, g := range ring.dueGrants() {
		// Find the donor's signed entry, which the acceptance quotes.
		i := slices.IndexFunc(ring.Folded.Source,
			func(s payload.Source) bool { return s.Fact.Kind == ipam.FactGrant && s.Fact.Grant == g })
		if i < 0 {
			continue
		}

		// Treat the grant as if it had come in a reply, with the proofs that the donor would have sent.
		source := ring.Folded.Source[i]
		received := payload.Gift{
			Grants: []oplog.Entry{source.Entry},
			Proofs: ring.ownershipProofs([]netip.Prefix{g.Prefix}, ring.State.Self, peer.ID{}),
		}
		key, _ := ring.signerKey(source) // acceptanceDrafts reports an unknown key
		more, err := ring.acceptanceDrafts(key, received, peer.ID{})
		drafts, errs = append(drafts, more...), append(errs, err)
	}

	if err := sp.appendEntries(drafts); err != nil {
		errs = append(errs, fmt.Errorf("accept granted address space: %w", err))
	}
	return errs
}

// appendNext writes the facts that the ledger asks for, such as votes and the completion of takeovers.
func (sp *Manager) appendNext(ring *ringView, env ipam.Inputs) (errs []error) {
	var drafts []oplog.Draft
	facts := ring.Ledger.Next(env)
	if err := sp.prepareVotes(ring, facts); err != nil {
		return []error{err}
	}

	for _, f := range facts {
		body, err := payload.EncodeFact(f)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		// Once a confirmation is written, other hosts may use what was taken over from this host. So the allocator must
		// lose that space first.
		if f.Kind == ipam.FactTakeoverConfirmed {
			sp.mu.Lock()
			_, err := sp.syncAllocatorLocked()
			sp.mu.Unlock()
			if err != nil {
				errs = append(errs, err)
				continue
			}
		}
		drafts = append(drafts, ipamDraft(body))
	}

	if err := sp.appendEntries(drafts); err != nil {
		return append(errs, fmt.Errorf("append IPAM entries to the oplog: %w", err))
	}

	// Among these facts, an acceptance is always part of a takeover.
	for _, f := range facts {
		switch f.Kind {
		case ipam.FactAccept:
			sp.opts.Log.Info("took over address space",
				"prefix", f.Grant.Prefix.String(), "peer", peer.ID(f.Grant.From).String())
		case ipam.FactVote:
			sp.opts.Log.Debug("vote",
				"instance", f.Vote.Instance, "round", f.Vote.Promised.Round, "accepted", f.Vote.Accepted.Round)
		}
	}
	return errs
}

// appendEntries writes IPAM entries. After a failure it requests no reconciliation, which would only fail again.
func (sp *Manager) appendEntries(drafts []oplog.Draft) error {
	if len(drafts) == 0 {
		return nil
	}
	if _, err := sp.mesh.Append(drafts...); err != nil {
		return err
	}
	// The next reconciliation acts on the new facts.
	sp.opts.RequestReconcile()
	return nil
}

// ipamDraft returns the draft of an oplog entry with an encoded fact.
func ipamDraft(body []byte) oplog.Draft {
	return oplog.Draft{Kind: oplog.KindIPAM, Payload: body}
}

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
// reconciliation calls it. It appends the facts that are due, such as votes and acceptances of grants, to this host's
// oplog. Afterwards, it forgets the former hosts on which nothing depends any more.
func (sp *Manager) AppendPendingFacts() []error {
	sp.appendMu.Lock()
	defer sp.appendMu.Unlock()

	ring, err := sp.currentRing()
	if err != nil {
		return nil // this host has not joined its mesh yet
	}
	sp.recordVoterLoss(ring)

	// The voters may have decided on a checkpoint, a snapshot of the ring that drops the history of former hosts. Old
	// releases cannot read one. So adopting it shuts them out of the mesh, and must precede all that builds on it.
	if err := sp.adoptCheckpoint(ring); err != nil {
		return []error{err}
	}

	env, halfJoined, mayWrite := sp.prepareStep(ring)
	if !mayWrite {
		return nil
	}

	errs := sp.appendFacts(ring, env)
	sp.mesh.ForgetHosts(ring.State, append(ring.forgettableHosts(), halfJoined...))
	return errs
}

// prepareStep notes which hosts are present, and starts a ballot if one is due. It returns the inputs from which the
// ledger chooses this host's next facts, and the hosts that vanished before they had finished joining. mayWrite is
// false if this host must append nothing now. appendMu is held.
func (sp *Manager) prepareStep(ring *ringView) (env ipam.Inputs, halfJoined []peer.ID, mayWrite bool) {
	sp.mu.Lock()
	defer sp.mu.Unlock()

	sp.presence.recordLiveness(ring.State)

	// A checkpoint may no longer show that a forgotten host was removed. If a peer brought its record back, takeovers
	// would wait for that host again. So forget having met it: it then counts as a host that never finished joining,
	// for which nothing waits.
	if ring.Ledger.HasCheckpoint() {
		sp.presence.dropForgotten(ring.State)
	}

	// Write nothing while the state may be stale, because this host could contradict votes that it has forgotten.
	// `weft reset` pauses writing too (resetting), until its last phase (leaving), in which this host must vote on its
	// own resignation.
	pausedForReset := sp.resetting && !sp.leaving
	if sp.refreshStalenessLocked() != "" || pausedForReset {
		return env, nil, false
	}

	env = sp.envLocked(ring)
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
	return env, sp.presence.halfJoinedHosts(ring), true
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

// acceptWaiting accepts the grants of addresses that this host has found in their donors' oplogs, as when a donor's
// reply was lost. It takes as many as there is room for now. errs may contain nils, which the caller drops.
func (sp *Manager) acceptWaiting(ring *ringView) (errs []error) {
	var drafts []oplog.Draft
	for _, g := range ring.dueGrants() {
		// The acceptance must quote the donor's signed entry, so find that among the facts of all oplogs. Without it,
		// the grant stays waiting.
		i := slices.IndexFunc(ring.Folded.Source,
			func(s payload.Source) bool { return s.Fact.Kind == ipam.FactGrant && s.Fact.Grant == g })
		if i < 0 {
			continue
		}

		// Treat the grant as if it had come in a reply. That would include proofs: copies of the entries by which the
		// donor got the addresses.
		source := ring.Folded.Source[i]
		received := payload.Gift{
			Grants: []oplog.Entry{source.Entry},
			Proofs: ring.ownershipProofs([]netip.Prefix{g.Prefix}, ring.State.Self, noLeaver),
		}
		key, _ := ring.signerKey(source) // acceptanceDrafts reports an unknown key
		more, err := ring.acceptanceDrafts(key, received, noLeaver)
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

	// A vote for a checkpoint must not be written before the releases that cannot read one are shut out.
	if err := sp.prepareVotes(ring, facts); err != nil {
		return []error{err}
	}

	for _, f := range facts {
		body, err := payload.EncodeFact(f)
		if err != nil {
			errs = append(errs, err)
			continue
		}
		// A host that returns after it was removed confirms its own takeover, and other hosts may then use its former
		// addresses. So before any confirmation, bring the allocator up to date.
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

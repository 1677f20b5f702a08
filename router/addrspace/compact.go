package addrspace

import (
	"time"

	"weft/ipam"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// IPAM entries are never withdrawn, but the voters can decide on a base, which is a snapshot of the ring. A new
// oplog epoch can then omit the entries that the base covers.
const (
	longLog         = oplog.MaxSnapshot / 16 // an oplog with more IPAM entries is compacted
	factsPerBase    = 64                     // number of new facts that justifies a new base
	minObsolete     = 64                     // number of obsolete entries that justifies a new epoch
	compactInterval = 10 * time.Minute       // minimum interval between compactions, unless they are urgent
	// urgentLog is the number of IPAM entries from which an oplog is compacted once per base, if that frees room for a
	// batch. From here on, status may warn about the backlog, and a handover soon has to wait.
	urgentLog = maxLogToAccept / 2
)

// compactOplog takes the next step towards shortening this host's oplog. The voters agree from time to time on a base,
// a snapshot of who owns what, which makes the entries before it obsolete. Dropping those takes two steps:
//
//	copy      the caller appends the returned copies of the base and of the votes that prove it
//	compact   once no copy is missing, a later call rewrites the oplog without the obsolete entries
//
// The copies let a new host learn the owners from this oplog alone. appendMu is held.
func (m *Manager) compactOplog(ring *ringView) []oplog.Draft {
	entries := countRingEntries(ring.State)
	if ring.Ledger.Base() == nil || entries <= longLog {
		return nil
	}

	// The rewritten oplog is sent to every host, which is not worthwhile for a few entries.
	obsolete := ring.countOwnObsolete()
	if obsolete < minObsolete {
		return nil
	}

	copies, canCopyAll := ring.missingBaseProofs()
	// Give up if the oplog would exceed baseRoom entries even after the compaction. Other oplogs still have the proof.
	if len(copies) > 0 && entries-obsolete+len(copies) > baseRoom {
		return nil
	}
	// The first step is not complete. If the only missing votes cannot be copied yet, copies is empty and this waits.
	if len(copies) > 0 || !canCopyAll {
		return copies
	}

	if base := ring.Ledger.Base().Instance; m.isCompactionDue(base, entries, obsolete) {
		m.compactedAt, m.compactedBase = time.Now(), base
		m.opts.Log.Info("compacting the IPAM entries in this host's oplog", "entries", obsolete)
		m.mesh.Compact()
	}
	return nil
}

// countOwnObsolete counts the entries of this host's oplog that the base covers.
func (v *ringView) countOwnObsolete() (n int) {
	for _, s := range v.Folded.Source {
		if s.StoredBy() == v.State.Self && v.Ledger.Obsolete(s.Fact) {
			n++
		}
	}
	return n
}

// isCompactionDue limits compactions to one per compactInterval. A nearly full oplog may be compacted sooner, once for
// each base. appendMu is held.
func (m *Manager) isCompactionDue(base uint32, entries, obsolete int) bool {
	urgent := entries >= urgentLog && obsolete >= maxBatch && m.compactedBase != base
	return urgent || m.compactedAt.IsZero() || time.Since(m.compactedAt) >= compactInterval
}

// missingBaseProofs returns the entries that this host must append before its oplog alone can show a new host the
// [ipam.Base], the agreed snapshot of who owns what. They are copies of the signed votes that led to the snapshot, and
// the chunks of the snapshot itself. complete is false if a vote is left out because its signer's key is unknown.
func (v *ringView) missingBaseProofs() (drafts []oplog.Draft, complete bool) {
	// Several oplogs may hold the same vote, and one copy is enough. So identify a vote by its author and its instance,
	// the number of the decision that it belongs to. A forced takeover stands in for the votes of its instance.
	type vote struct {
		by       ipam.HostID
		kind     ipam.FactKind // a vote, or a takeover by force
		instance uint32
	}
	voteOf := func(s payload.Source) vote { return vote{s.Fact.By, s.Fact.Kind, s.Fact.Vote.Instance} }

	// Find the needed votes. Folded.Source has each IPAM fact of all oplogs, with the signed entry that states it.
	var sources []payload.Source
	missing := map[vote]bool{}
	for _, source := range v.Folded.Source {
		if isChunk := source.Fact.Kind == ipam.FactBase; !isChunk && v.Ledger.MustRetain(source.Fact) {
			sources = append(sources, source)
			missing[voteOf(source)] = true
		}
	}

	// Strike out those that this host has already.
	for _, source := range sources {
		if source.StoredBy() == v.State.Self {
			delete(missing, voteOf(source))
		}
	}

	// Copy the rest. A copy includes the signer's key, so that it can be verified after that host is gone.
	for _, source := range sources {
		if key, known := v.signerKey(source); known && missing[voteOf(source)] {
			drafts = append(drafts, ipamDraft(payload.EncodeKept(key, source.Entry)))
			delete(missing, voteOf(source))
		}
	}
	return append(drafts, v.missingBaseChunks()...), len(missing) == 0
}

// missingBaseChunks returns the chunks of the base that this host's oplog is missing. They need no other host's
// signature, because the voters have voted on their digest.
func (v *ringView) missingBaseChunks() (drafts []oplog.Draft) {
	have := v.payloadsIn(v.State.Self)
	for _, f := range v.Ledger.BaseChunks() {
		if p, err := payload.EncodeFact(f); err == nil && !have[string(p)] {
			drafts = append(drafts, ipamDraft(p))
		}
	}
	return drafts
}

// Obsolete returns a predicate for the entries that a new epoch of this host's oplog can omit because the base
// covers them. It returns nil if all entries are needed.
func (m *Manager) Obsolete() func(body []byte) bool {
	ring, err := m.currentRing()
	if err != nil || ring.Ledger.Base() == nil {
		return nil
	}
	// Nothing is dropped for a checkpoint until adoptCheckpoint has shut out the releases that cannot read it.
	if ring.Ledger.HasCheckpoint() && m.checkpointInstance.Load() == 0 {
		return nil
	}

	// Nor is anything dropped until this host's oplog can prove the base by itself.
	if drafts, ok := ring.missingBaseProofs(); !ok || len(drafts) > 0 {
		return nil
	}

	return func(body []byte) bool {
		s, err := ring.parseAsOwnEntry(body)
		return err == nil && ring.Ledger.Obsolete(s.Fact)
	}
}

package addrspace

import (
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// A voter that vanishes counts against the quorum until it is removed. So a host has to show that it
// stays before it votes: hosts that were set up together vote within moments, but a worker that joins an
// established mesh does not.
const (
	// candidacyDelay is how long a router runs before it offers to vote.
	candidacyDelay = 10 * time.Second
	// maxProbation limits the probation of a candidate, which is half of the mesh's age.
	maxProbation = 24 * time.Hour
)

// The state file has two times, as RFC 3339 text, and the ID of the mesh that the first belongs to.
const (
	bucket       = "space"
	keyFirstSeen = "member-since" // when this host first ran in its mesh
	keyThirdLost = "third-lost"   // when it last saw the voters drop below three; may be absent
	keyMesh      = "mesh"         // absent from the state of 0.16.0
)

// loadProbationTimes restores, at startup, the two times that decide how long a new host must be reachable before it
// may vote. memberSince is when this host first ran in its mesh: the older the mesh, the longer that probation.
// thirdVoterLostAt is when the voters last dropped below three, after which a replacement may skip the probation.
func (m *Manager) loadProbationTimes() {
	var since time.Time
	stored, err := m.opts.File.Load(bucket)
	if err == nil {
		since, err = m.ensureMemberSince(stored)
	}
	if err != nil {
		m.opts.Log.Warn("cannot keep this host's time of joining; new hosts may become voters early", "err", err)
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()
	m.memberSince = since
	// If no voter was ever lost, the key is absent and parsing fails. The time then stays zero. It is not tied
	// to the mesh's ID, but has no effect after maxProbation.
	_ = m.thirdVoterLostAt.UnmarshalText(stored[keyThirdLost])
}

// ensureMemberSince returns when this host first ran in its mesh, according to the stored bucket. If that is now, it
// stores the time.
func (m *Manager) ensureMemberSince(stored map[string][]byte) (since time.Time, _ error) {
	meshID := m.opts.MeshID.String()
	storedID, hasID := stored[keyMesh]
	parseErr := since.UnmarshalText(stored[keyFirstSeen])

	switch {
	case parseErr != nil, hasID && string(storedID) != meshID: // this is the first start, or the first in a new mesh
		since = time.Now()
	case hasID:
		return since, nil
	default: // release 0.16.0 stored the time without the mesh's ID, so store it again
	}

	put := map[string][]byte{keyFirstSeen: []byte(since.Format(time.RFC3339Nano)), keyMesh: []byte(meshID)}
	return since, m.opts.File.Apply(bucket, put, nil)
}

// recordVoterLoss records when the number of voters drops below three. The time is stored, because a reboot or an
// upgrade must not keep a replacement from taking the seat.
func (m *Manager) recordVoterLoss(ring *ringView) {
	now := time.Now()
	three := len(ring.Ledger.Voters()) >= 3

	m.mu.Lock()
	lost := m.hadThreeVoters && !three
	m.hadThreeVoters = three
	if lost {
		m.thirdVoterLostAt = now
	}
	m.mu.Unlock()

	if !lost {
		return
	}
	put := map[string][]byte{keyThirdLost: []byte(now.Format(time.RFC3339Nano))}
	if err := m.opts.File.Apply(bucket, put, nil); err != nil {
		m.opts.Log.Warn("cannot store the loss of a voter; after a restart, its replacement may vote late", "err", err)
	}
}

// abstainsLocked reports whether this host does not offer to vote now. Observers and ephemeral hosts never do, and
// other hosts normally wait for candidacyDelay. mu is held.
func (m *Manager) abstainsLocked(l *ipam.Ledger) bool {
	first, _ := l.SeedConfig()
	// The first hosts have to vote on how to divide the range.
	bootstraps := first > 0 && !l.Ring().Seeded()
	voters := l.Voters()
	// This host succeeds a sole voter that is being reset.
	succeeds := len(voters) == 1 && time.Now().Before(m.handoverPromises[peer.ID(voters[0])].expiresAt)
	tooNew := !l.IsCandidate(m.self()) && time.Since(m.presence.startedAt) < candidacyDelay
	return m.opts.Init.Observer || m.opts.Ephemeral || (tooNew && !bootstraps && !succeeds)
}

// onProbationLocked reports whether a host has not been reachable for long enough to vote. mu is held.
func (m *Manager) onProbationLocked(id peer.ID) bool {
	since, alive := m.presence.reachableSince[id]
	return !alive || time.Since(since) < min(time.Since(m.memberSince)/2, maxProbation)
}

// countPassedDeadlines counts the timeouts that have passed and that no event announces. The caller polls it, and
// reconciles when the count changes. The number itself means nothing. If one term rises while another falls between two
// polls, the timeout takes effect only at the next reconciliation that has another cause.
func (m *Manager) countPassedDeadlines() (n int) {
	ring := m.cachedRing.Load()
	if ring == nil {
		return 0
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	// This host offers to vote once it has run for candidacyDelay.
	if !m.abstainsLocked(ring.Ledger) {
		n++
	}

	// A host may become a voter after its probation, the time for which it must have been reachable.
	for _, h := range ring.State.Hosts {
		if h.Liveness == mesh.Alive && !m.onProbationLocked(h.ID) {
			n++
		}
	}

	// This host confirms a takeover only once it has missed the dead host for deadAfter.
	for _, t := range ring.pendingTakeovers() {
		if time.Since(m.presence.lastSeen(peer.ID(t.From))) >= deadAfter {
			n++
		}
	}

	// An ephemeral host expires when it has been down for its timeout.
	return n + len(m.expiredHostsLocked(ring))
}

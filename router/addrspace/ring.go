package addrspace

import (
	"context"
	"errors"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/payload"
)

const (
	// deadAfter is how long a host must be unreachable before its address space may be taken over.
	deadAfter = time.Minute
	// seedDelay is how long a container waits for an address before the ring is seeded with fewer hosts than
	// --ipalloc-init specifies.
	seedDelay = 2 * time.Second
)

// ringView is this host's view of the ring: the ledger and the mesh state it was computed from.
type ringView struct {
	State      *mesh.State
	Folded     payload.Folded
	Ledger     *ipam.Ledger
	longestLog int                  // number of IPAM entries in the longest oplog of a member
	removed    map[ipam.HostID]bool // see ipam.Ledger.Removed
	awaited    map[peer.ID]bool     // see awaitedHosts
	worn       bool                 // see isWorn
	meshID     secret.MeshID

	formerVoters int // see countFormerVoters; 0 unless the mesh is lasting
}

// ownership returns who owns which part of the range.
func (v *ringView) ownership() *ipam.Ring { return v.Ledger.Ring() }

// hasUsableSpace reports whether this host may allocate from any part of the range.
func (v *ringView) hasUsableSpace() bool { return len(v.Ledger.Usable()) > 0 }

// self returns the ID of this host.
func (v *ringView) self() ipam.HostID { return ipam.HostID(v.State.Self) }

// hostByID returns what the mesh knows of a host, or the zero value if it has no record of it.
func (v *ringView) hostByID(o ipam.HostID) mesh.Host {
	h, _ := v.State.Host(peer.ID(o))
	return h
}

// label returns a host's display name.
func (v *ringView) label(o ipam.HostID) string { return hostLabel(v.State, o) }

// wasReset reports whether a host's oplog here has its departure, so that all its facts are known too. In contrast,
// mesh.Host.WasReset is also true if only the tombstone has arrived, without the oplog.
func (v *ringView) wasReset(id peer.ID) bool { return v.Folded.Gone[id] }

// currentRing returns who owns which addresses in the newest state of the mesh, which may be ahead of the last
// reconciliation. The result is cached and shared, so the caller must not modify it. It returns ipam.ErrNotReady until
// this host knows the mesh's address range.
func (m *Manager) currentRing() (*ringView, error) {
	state := m.mesh.State()
	cached := m.cachedRing.Load()

	var ring *ringView
	switch {
	case cached != nil && cached.State == state:
		return cached, nil
	case cached != nil && payload.FoldsAlike(cached.State, state):
		// Only things like names, liveness and RTTs have changed, so a copy can share the costly ledger.
		ring = new(*cached)
		ring.State = state
	case state.Genesis.Range.IsValid():
		ring = m.computeRing(state)
	default:
		return nil, ipam.ErrNotReady
	}

	// Which removed hosts are still expected back depends on the hosts' records too, so it is never reused.
	ring.awaited = ring.awaitedHosts()
	m.cachedRing.Store(ring)
	return ring, nil
}

// awaitRing calls done with the newest ring after each reconciliation, until it returns true, ctx ends or the timeout
// has passed. It returns the last ring that it has seen, or else the given one.
func (m *Manager) awaitRing(
	ctx context.Context, timeout time.Duration, ring *ringView, done func(*ringView) bool,
) (*ringView, error) {
	err := m.awaitCondition(ctx, timeout, func() bool {
		if latest, err := m.currentRing(); err == nil {
			ring = latest
		}
		return done(ring)
	})
	return ring, err
}

// computeRing parses the oplogs of all hosts in state, and derives all of a ringView from them except awaited.
func (m *Manager) computeRing(state *mesh.State) *ringView {
	ring := &ringView{State: state, Folded: payload.Fold(state, m.opts.MeshID, &m.factCache), meshID: m.opts.MeshID}

	// A mesh that release 0.11.0 or later has created may use checkpoints, snapshots that discard old history.
	allowsCheckpoints := state.Genesis.AllowsCheckpoints()
	ring.Ledger = ipam.NewLedger(ipam.LedgerConfig{
		Self:             m.self(),
		Creator:          ipam.HostID(state.Genesis.Creator),
		Range:            state.Genesis.Range,
		AllowCheckpoints: allowsCheckpoints,
	}, ring.Folded.Facts)
	ring.removed = ring.Ledger.Removed()
	ring.longestLog = ring.longestMemberLog()

	// A checkpoint is due once former hosts have left too much history behind, which these two measure.
	if allowsCheckpoints {
		ring.formerVoters = ring.countFormerVoters()
		ring.worn = ring.isWorn(m.checkpointPolicy.firstAt)
	}
	return ring
}

// longestMemberLog returns the most IPAM entries in any member's oplog, which limits how many hosts can be removed
// before the next compaction. Former members do not count: their oplogs never shrink, and would stop removals for good.
func (v *ringView) longestMemberLog() (longest int) {
	entries := map[peer.ID]int{}
	for _, source := range v.Folded.Source {
		if host := source.StoredBy(); !v.removed[ipam.HostID(host)] && !v.wasReset(host) {
			entries[host]++
			longest = max(longest, entries[host])
		}
	}
	return longest
}

// IPAM entries are permanent, and an oplog has a size limit. A host stops accepting space when its oplog is half
// full, so that peers cannot fill it, and stops granting at three quarters, to leave room for votes.
const (
	maxLogToAccept = oplog.MaxSnapshot / 2
	maxLogToGrant  = oplog.MaxSnapshot * 3 / 4
)

// countRingEntries counts the IPAM entries in this host's oplog.
func countRingEntries(st *mesh.State) int { return ringEntriesIn(st.Logs[st.Self]) }

func ringEntriesIn(log []oplog.Entry) (n int) {
	for _, e := range log {
		if e.Kind == oplog.KindIPAM {
			n++
		}
	}
	return n
}

var (
	errRingLogFull = errors.New("this host's oplog has no room for more IPAM entries: " +
		"see docs/operations.md#address-history")
	errMissingEntry = errors.New("a proof refers to an entry that this host has not received yet")
)

// IsRequired reports whether a departed host's oplog must be kept, because the host still owns addresses, is a
// voter, or has a takeover to complete. After `weft rmpeer`, the oplog can be deleted.
func (m *Manager) IsRequired(id peer.ID) bool {
	ring := m.cachedRing.Load()
	if ring == nil {
		return true // nothing is known yet
	}
	o := ipam.HostID(id)
	return ring.Ledger.Owns(o) || slices.Contains(ring.Ledger.Voters(), o) ||
		slices.ContainsFunc(ring.pendingTakeovers(), func(t ipam.Takeover) bool { return t.To == o })
}

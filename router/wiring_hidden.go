package router

import (
	"sync"
	"time"

	"weft/mesh"
	"weft/peer"
)

// isHidden reports whether a host's names are left out of DNS answers. After a restart, a host that gossip has not
// seen yet counts as alive while its tunnel carries traffic.
func (w *wiring) isHidden(h mesh.Host) bool {
	if h.Self || h.Liveness == mesh.Alive {
		return false
	}
	if h.Liveness != mesh.Unseen {
		return true
	}

	// The host is unseen. Right after startup, a session that the last router has left is enough. Later, its tunnel
	// must have received something recently.
	if time.Since(w.launch.startedAt) < sessionGrace {
		if w.tunnels.HasSession(h.ID) {
			return false
		}
	}
	age, ok := w.tunnels.LastReceive(h.ID)
	return !ok || age > 5*time.Second
}

// sessionGrace is how long after startup an existing WireGuard session counts as evidence that its peer is alive.
const sessionGrace = 10 * time.Second

// maxReturnDelay is how long the names of a returning host wait for its tunnel. After that it is
// treated like any other live host without a path: its names are answered, and ranked last.
const maxReturnDelay = 10 * time.Second

// hiddenUntilReachable returns a function like isHidden that also hides the names of a returning host until its tunnel
// works.
func (w *wiring) hiddenUntilReachable() func(mesh.Host) bool {
	var tracker absences
	return func(h mesh.Host) bool {
		absent := !h.Self && h.Liveness != mesh.Unseen && tracker.updateAbsence(h, w.tunnels)
		return absent || w.isHidden(h)
	}
}

// tunnelAges tells how long ago a host's tunnel last received a packet and completed a handshake.
type tunnelAges interface {
	LastReceive(peer.ID) (time.Duration, bool)
	LastHandshake(peer.ID) (time.Duration, bool)
}

// absences tracks failed and stopped hosts until their tunnels work again. Gossip can report a
// returning host through a third one, while this host still encrypts with the keys of a session that
// the other end has lost. The zero value is ready to use.
type absences struct {
	mu    sync.Mutex
	hosts map[peer.ID]absence
}

type absence struct {
	since            time.Time // when the host was first seen as failed or stopped
	deviceGeneration uint64    // its device generation then
	returnedAt       time.Time // when it was first seen alive again; zero: not yet
}

// updateAbsence records a host's liveness, and reports whether its names must stay hidden: it has failed or stopped, or
// it is back, but its tunnel has not worked since and maxReturnDelay has not passed.
func (as *absences) updateAbsence(h mesh.Host, tunnels tunnelAges) bool {
	as.mu.Lock()
	defer as.mu.Unlock()

	entry, tracked := as.hosts[h.ID]
	if h.Liveness != mesh.Alive {
		if as.hosts == nil {
			as.hosts = map[peer.ID]absence{}
		}

		// An absence begins now, unless one is in progress. A host that fails again while it is returning starts over.
		if !tracked || !entry.returnedAt.IsZero() {
			as.hosts[h.ID] = absence{since: time.Now(), deviceGeneration: h.Record.DeviceGeneration()}
		}
		return true
	}
	if !tracked {
		return false
	}

	// Gossip says that the host is back.
	if entry.returnedAt.IsZero() {
		entry.returnedAt = time.Now()
		as.hosts[h.ID] = entry
	}

	// Its tunnel works if it has shown life since the absence began.
	lastProof := tunnels.LastReceive
	// The last packets of the host's old device prove nothing about its new one.
	if h.Record.DeviceGeneration() != entry.deviceGeneration {
		lastProof = tunnels.LastHandshake
	}
	age, ok := lastProof(h.ID)
	reachable := ok && age < time.Since(entry.since)
	if reachable || time.Since(entry.returnedAt) >= maxReturnDelay {
		delete(as.hosts, h.ID)
		return false
	}
	return true
}

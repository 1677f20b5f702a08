package tunnel

import (
	"net/netip"
	"time"

	"weft/internal/walltime"
	"weft/peer"
)

// LastHandshake returns the age of the session with a host; ok is false if there is none.
func (m *Manager) LastHandshake(id peer.ID) (age time.Duration, ok bool) {
	m.mu.Lock()
	k, known := m.keys[id]
	m.mu.Unlock()

	h, ok := m.cachedStatus(k)
	return h.path.SessionAge(time.Now()), known && ok
}

// LastContact returns when the tunnel last received something from a host, or zero if that is unknown. The device
// outlives the router, so its last handshake may predate this router.
func (m *Manager) LastContact(id peer.ID) time.Time {
	m.mu.Lock()
	defer m.mu.Unlock()

	status := m.statuses[m.keys[id]]
	now := time.Now()
	handshake := status.path.LastHandshake(now)
	if status.lastReceived.After(handshake) {
		return walltime.Rebase(status.lastReceived, now)
	}
	return handshake
}

// renewRejected recreates the hosts and clients whose session has expired while in use, so that the device accepts
// their handshakes even if their clock was set back. applyMu is held, and the device has just been read.
func (m *Manager) renewRejected(now time.Time) {
	var rejected []peer.Key
	m.mu.Lock()
	for k, status := range m.statuses {
		if status.path.RekeyFailed(now) {
			rejected = append(rejected, k)
		}
	}
	m.mu.Unlock()

	for _, k := range rejected {
		m.opts.Log.Info("a session has expired while in use, as after a clock is set back; resetting the peer",
			"key", k)
		if err := m.dev.ResetSession(k, netip.AddrPort{}); err != nil {
			m.opts.Log.Warn("cannot reset a peer; retrying", "key", k, "err", err)
		}
	}
}

package tunnel

import (
	"net/netip"
	"time"

	"weft/internal/walltime"
	"weft/peer"
)

// LastHandshake returns the age of the session with a host; ok is false if there is none.
func (t *Manager) LastHandshake(id peer.ID) (age time.Duration, ok bool) {
	t.mu.Lock()
	k, known := t.keys[id]
	t.mu.Unlock()

	h, ok := t.cachedStatus(k)
	return h.path.SessionAge(time.Now()), known && ok
}

// LastContact returns when the tunnel last received something from a host, or zero if that is unknown. The device
// outlives the router, so its last handshake may predate this router.
func (t *Manager) LastContact(id peer.ID) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()

	status := t.statuses[t.keys[id]]
	now := time.Now()
	handshake := status.path.LastHandshake(now)
	if status.lastReceived.After(handshake) {
		return walltime.Rebase(status.lastReceived, now)
	}
	return handshake
}

// renewRejected recreates the hosts and clients whose session has expired while in use, so that the device accepts
// their handshakes even if their clock was set back. applyMu is held, and the device has just been read.
func (t *Manager) renewRejected(now time.Time) {
	var rejected []peer.Key
	t.mu.Lock()
	for k, status := range t.statuses {
		if status.path.RekeyFailed(now) {
			rejected = append(rejected, k)
		}
	}
	t.mu.Unlock()

	for _, k := range rejected {
		t.opts.Log.Info("a session has expired while in use, as after a clock is set back; resetting the peer",
			"key", k)
		if err := t.dev.ResetSession(k, netip.AddrPort{}); err != nil {
			t.opts.Log.Warn("cannot reset a peer; retrying", "key", k, "err", err)
		}
	}
}

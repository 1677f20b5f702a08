package tunnel

import (
	"time"

	"weft/peer"
)

// LastHandshake returns the age of the session with a host; ok is false if there is none.
func (t *Tunnels) LastHandshake(id peer.ID) (age time.Duration, ok bool) {
	t.mu.Lock()
	k, known := t.keys[id]
	t.mu.Unlock()
	h, ok := t.session(k)
	return h.path.SessionAge(time.Now()), known && ok
}

// LastContact returns when the tunnel last received something from a host, or zero if that is unknown. The device
// outlives the router, so its last handshake may predate this router.
func (t *Tunnels) LastContact(id peer.ID) time.Time {
	t.mu.Lock()
	defer t.mu.Unlock()
	h := t.heard[t.keys[id]]
	if h.at.After(h.LastHandshake) {
		return h.at
	}
	return h.LastHandshake
}

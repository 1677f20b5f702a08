package tunnel

import (
	"net/netip"

	"weft/peer"
)

// HeardAt returns the IP address at which each host with a direct tunnel was last heard. See
// mesh.Options.ObservedAddrs.
func (m *Manager) HeardAt() map[peer.ID]netip.Addr {
	m.mu.Lock()
	defer m.mu.Unlock()

	out := make(map[peer.ID]netip.Addr, len(m.keys))
	for id, k := range m.keys {
		status := m.statuses[k]
		// Until a packet arrives, the endpoint of an adopted device may be one that the last router was only trying.
		if at := status.path.Direct(); at.IsValid() && !status.lastReceived.IsZero() {
			out[id] = at.Addr()
		}
	}
	return out
}

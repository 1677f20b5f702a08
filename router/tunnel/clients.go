package tunnel

import (
	"net/netip"
	"slices"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

// PlanClients sets the desired peers that are WireGuard clients rather than hosts. They share the device with the
// hosts, but are never probed or relayed. A client's Endpoint and Keepalive serve only to begin the first handshake
// when the device gets that peer.
func (m *Manager) PlanClients(clients []wireguard.PeerConfig) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.clients = clients
}

// clientCallTime is how long the device calls a new client, which means that keepalives make it initiate handshakes.
// WireGuard retries for another 90 s. Afterwards the gateway stays silent towards the endpoint of a client that has
// left.
const clientCallTime = time.Minute

// withClients returns the hosts' configurations plus those of the clients, and records which clients are still being
// called. A planned host keeps its key, even between Plan and PlanClients.
func (m *Manager) withClients(hosts []wireguard.PeerConfig) []wireguard.PeerConfig {
	m.mu.Lock()
	defer m.mu.Unlock()

	calling := map[peer.Key]time.Time{}
	for _, client := range m.clients {
		if _, taken := m.owners[client.PublicKey]; taken {
			continue
		}

		status, onDevice := m.statuses[client.PublicKey]
		since := m.callingSince[client.PublicKey]
		// A client that the device already has may have roamed, so its endpoint is left alone.
		if onDevice {
			client.Endpoint = netip.AddrPort{}
		} else {
			since = time.Now()
		}

		// A keepalive makes the device initiate handshakes. A new client gets one only until its first handshake, or
		// for clientCallTime.
		if status.LastHandshake.IsZero() && time.Since(since) < clientCallTime {
			calling[client.PublicKey] = since
		} else {
			client.Keepalive = 0
		}
		hosts = append(hosts, client)
	}

	m.callingSince = calling
	return hosts
}

// PeerStatus returns the last polled status of the device's peer with key k. It is zero if there is none. Steps of
// the wall clock do not change the age of its LastHandshake.
func (m *Manager) PeerStatus(k peer.Key) wireguard.PeerStatus {
	m.mu.Lock()
	defer m.mu.Unlock()
	h := m.statuses[k]
	h.LastHandshake = h.path.LastHandshake(time.Now())
	return h.PeerStatus
}

// isHost reports whether a peer of the device is a host. Unlike a client, it has a control address, which is IPv6.
func isHost(s wireguard.PeerStatus) bool {
	return slices.ContainsFunc(s.AllowedIPs, func(p netip.Prefix) bool { return p.Addr().Is6() })
}

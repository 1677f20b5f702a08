package tunnel

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/api/report"
	"weft/internal/nicknames"
	"weft/mesh"
	"weft/peer"
)

const (
	// blockedAfterJoin is the minimum time that a host that joined over TCP ignores probes before UDP counts as
	// blocked.
	blockedAfterJoin = 4 * time.Second
	// blockedAfterGossip applies instead if only gossip reports the host alive. Gossip takes 16 s to detect a crash.
	blockedAfterGossip = 30 * time.Second
	// recentJoinAge is how long a join over TCP shows that a host is alive. A target without discovery is dialled about
	// once a minute.
	recentJoinAge = 90 * time.Second
)

// UDPBlockedHosts returns, for each live host without a tunnel, a message naming the UDP ports to open. Joins use TCP
// and gossip travels via other hosts, so a firewall that blocks UDP would otherwise go unnoticed.
func (m *Manager) UDPBlockedHosts(st *mesh.State) map[peer.ID]string {
	out := map[peer.ID]string{}
	now := time.Now()
	planned := m.plannedPeers()
	for _, p := range planned {
		if m.answersProbes(now, p) {
			continue
		}

		host, _ := st.Host(p.ID)
		if endpoint, blocked := m.udpBlocked(now, host, p); blocked {
			// A loopback endpoint belongs to a relay, so the message names the host's first candidate instead.
			if endpoint.Addr().Unmap().IsLoopback() && len(p.Candidates) > 0 {
				endpoint = p.Candidates[0]
			}
			out[p.ID] = "no tunnel, " + openPortsAdvice(m.opts.Port, endpoint)
		}
	}
	return out
}

// ClosedNotices formats UDPBlockedHosts as notices, and adds the hosts whose tunnel has fallen back to TCP.
func (m *Manager) ClosedNotices(st *mesh.State) []report.Notice {
	reasons := m.UDPBlockedHosts(st)
	planned := m.plannedPeers()
	for _, p := range planned {
		if m.usesTCPFallback(p) && len(p.Candidates) > 0 && reasons[p.ID] == "" {
			reasons[p.ID] = "a slow tunnel by TCP, " + openPortsAdvice(m.opts.Port, p.Candidates[0])
		}
	}

	var messages []string
	for id, reason := range reasons {
		h, _ := st.Host(id)
		messages = append(messages, nicknames.Label(id.String(), h.Record.Nickname)+": "+reason)
	}
	slices.Sort(messages)
	return report.NewNotices(report.NoticeUDPBlocked, "", messages...)
}

// usesTCPFallback reports whether a peer has a TCP fallback connection and no working direct path. An unused connection
// stays open for a while.
func (m *Manager) usesTCPFallback(p Peer) bool {
	// A relay path reports the host itself as its relay while it uses TCP.
	if _, via, _ := m.relays.Way(p.ID); via != p.ID {
		return false
	}
	relayed, lost, _ := m.reachability(time.Now(), p.ID, p.Config.PublicKey)
	_, session := m.cachedStatus(p.Config.PublicKey)
	return relayed || lost || !session
}

// answersProbes reports whether a peer has no unanswered probe.
func (m *Manager) answersProbes(now time.Time, p Peer) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	asked, _ := m.statuses[p.Config.PublicKey].path.Unanswered(now)
	return asked == 0
}

// udpBlocked returns the endpoint last probed, and reports whether a host is known to be alive although its tunnel has
// been silent for too long.
func (m *Manager) udpBlocked(now time.Time, host mesh.Host, p Peer) (netip.AddrPort, bool) {
	// Five round trips allow for a handshake, a ping, and one loss.
	timeout := m.Timeout(p.ID, blockedAfterJoin, 5)

	m.mu.Lock()
	defer m.mu.Unlock()
	tunnel := m.statuses[p.Config.PublicKey]
	silentFor, lastReceived := tunnel.path.Unanswered(now)
	// In a large mesh, the other host may not have added this one yet.
	silentFor -= 2 * searchGrace(len(m.planned), false)

	joinedAt := m.observedJoins[p.ID].joinedAt
	switch {
	case !tunnel.Endpoint.IsValid(), host.Liveness == mesh.Stopped:
		return netip.AddrPort{}, false
	case joinedAt.After(lastReceived) && now.Sub(joinedAt) < recentJoinAge:
		// The host has just joined over TCP, and the tunnel has received nothing since. That is firmer evidence than
		// gossip, which may still report a crashed host as alive.
		return tunnel.Endpoint, silentFor >= timeout
	}
	return tunnel.Endpoint, host.Liveness == mesh.Alive && silentFor >= blockedAfterGossip
}

// openPortsAdvice returns the part of a message that names the UDP ports to open on this host and on the other.
func openPortsAdvice(localPort int, remote netip.AddrPort) string {
	ports := fmt.Sprintf("port %d here and at %v", localPort, remote.Addr().Unmap())
	if int(remote.Port()) != localPort {
		ports = fmt.Sprintf("port %d here and port %d at %v", localPort, remote.Port(), remote.Addr().Unmap())
	}
	return "since UDP does not get through: open UDP " + ports + ", and on any firewall in between"
}

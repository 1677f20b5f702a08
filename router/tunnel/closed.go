package tunnel

import (
	"fmt"
	"net/netip"
	"slices"
	"time"

	"weft/mesh"
	"weft/peer"
	"weft/router/report"
)

const (
	// closedAfter is the minimum time that a host that joined over TCP ignores probes before UDP counts as blocked.
	closedAfter = 4 * time.Second
	// closedToSelf applies instead if only gossip reports the host alive. Gossip takes 16 s to detect a crash.
	closedToSelf = 30 * time.Second
	// joinedLately is how old such a join may be. A target without discovery is dialled about once
	// a minute.
	joinedLately = 90 * time.Second
)

// ClosedWays returns, for each live host without a tunnel, a message naming the UDP ports to open. Joins use TCP and
// gossip travels via other hosts, so a firewall that blocks UDP would otherwise go unnoticed.
func (t *Tunnels) ClosedWays(st *mesh.State) map[peer.ID]string {
	out := map[peer.ID]string{}
	now := time.Now()
	planned := t.plan()
	for _, p := range planned {
		if t.answers(now, p) {
			continue
		}

		h, _ := st.Host(p.ID)
		if at, closed := t.closed(now, h, p); closed {
			// A loopback endpoint belongs to a relay, so the message names the host's first candidate instead.
			if at.Addr().Unmap().IsLoopback() && len(p.Try) > 0 {
				at = p.Try[0]
			}
			out[p.ID] = "no tunnel, " + openUDP(t.o.Port, at)
		}
	}
	return out
}

// ClosedNotices formats ClosedWays as notices, and adds the hosts whose tunnel has fallen back to TCP.
func (t *Tunnels) ClosedNotices(st *mesh.State) (out []string) {
	closed := t.ClosedWays(st)
	planned := t.plan()
	for _, p := range planned {
		if t.needsTCP(p) && len(p.Try) > 0 && closed[p.ID] == "" {
			closed[p.ID] = "a slow tunnel by TCP, " + openUDP(t.o.Port, p.Try[0])
		}
	}

	for id, why := range closed {
		h, _ := st.Host(id)
		out = append(out, report.Label(id.String(), h.Record.Nickname)+": "+why)
	}
	slices.Sort(out)
	return out
}

// needsTCP reports whether a peer has a TCP fallback connection and no working direct path. An unused connection stays
// open for a while.
func (t *Tunnels) needsTCP(p Peer) bool {
	if _, via, _ := t.o.Relays.Way(p.ID); via != p.ID {
		return false
	}
	relayed, lost, _ := t.reachability(time.Now(), p.ID, p.Config.PublicKey)
	_, session := t.session(p.Config.PublicKey)
	return relayed || lost || !session
}

// answers reports whether a peer has no unanswered probe.
func (t *Tunnels) answers(now time.Time, p Peer) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	asked, _ := t.statuses[p.Config.PublicKey].path.Unanswered(now)
	return asked == 0
}

// closed returns the endpoint last probed, and reports whether a host is alive but its tunnel is silent.
func (t *Tunnels) closed(now time.Time, host mesh.Host, p Peer) (netip.AddrPort, bool) {
	// Five round trips allow for a handshake, a ping, and one loss.
	patience := t.Timeout(p.ID, closedAfter, 5)

	t.mu.Lock()
	defer t.mu.Unlock()
	tunnel := t.statuses[p.Config.PublicKey]
	asked, heard := tunnel.path.Unanswered(now)
	// In a large mesh, the other host may not have added this one yet.
	asked -= 2 * graceOf(len(t.planned), false)

	joined := t.observed[p.ID].when
	switch {
	case !tunnel.Endpoint.IsValid(), host.Liveness == mesh.Left:
		return netip.AddrPort{}, false
	case joined.After(heard) && now.Sub(joined) < joinedLately:
		return tunnel.Endpoint, asked >= patience
	}
	return tunnel.Endpoint, host.Liveness == mesh.Alive && asked >= closedToSelf
}

// openUDP names the ports; here is this host's own.
func openUDP(here int, there netip.AddrPort) string {
	ports := fmt.Sprintf("port %d here and at %v", here, there.Addr().Unmap())
	if int(there.Port()) != here {
		ports = fmt.Sprintf("port %d here and port %d at %v", here, there.Port(), there.Addr().Unmap())
	}
	return "since UDP does not get through: open UDP " + ports + ", and on any firewall in between"
}

package report

import (
	"fmt"
	"strings"
	"time"

	"weft/internal/nicknames"
)

// RenderTargets formats the targets, one address per line.
func RenderTargets(r Report) string {
	var b strings.Builder
	for _, t := range r.Router.Targets {
		b.WriteString(OneLine(t.Address) + "\n")
	}
	return b.String()
}

// RenderConnections formats one line per tunnel, and per target without one: direction, endpoint, state, and the
// path or the error. For a host without a direct path, it appends the endpoints that do not respond.
func RenderConnections(r Report) string {
	var b strings.Builder
	width := maxWidth(21, r.Router.Connections, func(c Connection) string { return c.Endpoint })
	for _, c := range r.Router.Connections {
		line := fmt.Sprintf("%s %s %-11s %s",
			directionArrow(c.Outbound), padRight(c.Endpoint, width), c.State, connectionInfo(c))
		if len(c.Tried) > 0 {
			line += " (no answer from " + strings.Join(c.Tried, ", ") + ")"
		}
		b.WriteString(strings.TrimRight(OneLine(line), " ") + "\n")
	}
	return b.String()
}

func directionArrow(outbound bool) string {
	if outbound {
		return "->"
	}
	return "<-"
}

// connectionInfo returns the end of a line of `weft status connections`. For an established tunnel, that is its path,
// peer and measurements. Otherwise it is the error, the peer and the time of the next attempt, as far as they are
// known.
func connectionInfo(conn Connection) string {
	var info string
	switch {
	case conn.State == StateEstablished:
		info = fmt.Sprintf("%-11s %-6s %s", "encrypted", conn.Path, nicknames.Label(conn.Peer, conn.Nickname))
		if conn.MTU > 0 {
			info += fmt.Sprintf(" mtu=%d", conn.MTU)
		}
		if conn.RTT > 0 {
			info += fmt.Sprintf(" rtt=%.1fms", float64(conn.RTT)/float64(time.Millisecond))
		}
		if conn.Loss != nil {
			info += fmt.Sprintf(" loss=%.0f%%", *conn.Loss*100)
		}
		return info
	case conn.Error != "" && conn.Peer != "":
		info = conn.Error + " - " + nicknames.Label(conn.Peer, conn.Nickname)
	case conn.Error != "":
		info = conn.Error
	case conn.Peer != "":
		info = nicknames.Label(conn.Peer, conn.Nickname)
	}

	if !conn.Retry.IsZero() {
		if info != "" {
			info += ", "
		}
		info += "retry: " + formatTime(conn.Retry)
	}
	return info
}

// RenderPeers formats the members. This host is followed by its tunnels, and every other host by its endpoints and
// allowed IPs.
func RenderPeers(r Report) string {
	var b strings.Builder
	conns := r.Router.Connections
	endpointWidth := maxWidth(21, conns, func(c Connection) string { return c.Endpoint })
	labelWidth := maxWidth(24, conns, func(c Connection) string { return nicknames.Label(c.Peer, c.Nickname) })

	for _, peer := range r.Router.Peers {
		line := nicknames.Label(peer.ID, peer.Nickname)
		if !peer.Self && peer.State != PeerAlive {
			line += " - " + peer.State
		}
		if peer.TakenBy != "" {
			line += ", taken over by " + peer.TakenBy
		}
		if peer.Error != "" {
			line += " - " + peer.Error
		}
		b.WriteString(OneLine(line) + "\n")

		// For this host, list its connections: direction, endpoint, peer and state.
		if peer.Self {
			for _, c := range conns {
				b.WriteString(OneLine(fmt.Sprintf("   %s %s %s %s",
					directionArrow(c.Outbound), padRight(c.Endpoint, endpointWidth),
					padRight(nicknames.Label(c.Peer, c.Nickname), labelWidth), c.State)) + "\n")
			}
			continue
		}

		if len(peer.Endpoints) > 0 {
			b.WriteString("   endpoints: " + OneLine(strings.Join(peer.Endpoints, ", ")) + "\n")
		}
		if len(peer.AllowedIPs) > 0 {
			b.WriteString("   allowed ips: " + OneLine(strings.Join(peer.AllowedIPs, ", ")) + "\n")
		}
	}
	return b.String()
}

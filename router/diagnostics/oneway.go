package diagnostics

import (
	"context"
	"time"

	"weft/api/report"
	"weft/peer"
)

// handshakeRetry is how long a host without a session pauses at most between handshakes: WireGuard's 5 s, and a margin
// for its jitter and for polling the device.
const handshakeRetry = 8 * time.Second

// oneWayPeers returns the IDs of the hosts whose packets arrive, but that answer no ping. The kernel answers pings even
// while a router is down, so something drops this host's packets.
func (s *Service) oneWayPeers(ctx context.Context, peers []report.Peer) (oneWay []string) {
	var suspects []peer.ID
	for _, p := range peers {
		// Packets arrive from a host whose tunnel answers without its router, and from one that has no tunnel but keeps
		// sending handshakes. A host that has failed a moment ago has a recent contact too, so the state failed does
		// not count.
		hasNoTunnel := p.Error != "" || p.State == report.PeerUnseen
		sendsHandshakes := hasNoTunnel && time.Since(p.LastContact) < handshakeRetry
		id, err := peer.ParseID(p.ID)
		if err == nil && (p.RouterDown || sendsHandshakes) && len(suspects) < maxPeers {
			suspects = append(suspects, id)
		}
	}
	if len(suspects) == 0 {
		return nil
	}

	trips, err := s.opts.Tunnels.Ping(ctx, 3, suspects...)
	if err != nil {
		s.opts.Log.Warn("cannot ping the hosts that do not respond", "err", err)
		return nil
	}

	for _, id := range suspects {
		if trips[id].Answered == 0 {
			oneWay = append(oneWay, id.String())
		}
	}
	return oneWay
}

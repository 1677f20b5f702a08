package diagnostics

import (
	"cmp"
	"context"
	"net/netip"
	"sync"

	"weft/api/doctor"
	"weft/api/report"
	"weft/host"
	"weft/internal/dualstack"
	"weft/peer"
)

// probeMTUs probes the path MTU of up to maxPeers established tunnels. The router probes only paths that carry
// traffic, so its results for idle ones may be stale.
func (s *Service) probeMTUs(ctx context.Context, rep report.Report) []doctor.Result {
	var established []report.Connection
	for _, c := range rep.Router.Connections {
		if c.State == report.StateEstablished && len(established) < maxPeers {
			established = append(established, c)
		}
	}

	probes := make([]doctor.MTUProbe, len(established))
	var wg sync.WaitGroup
	for i, c := range established {
		wg.Go(func() { probes[i] = s.probeMTU(ctx, c) })
	}
	wg.Wait()
	return doctor.ExamineMTUs(probes)
}

// probeMTU probes the path MTU of one tunnel, and applies the result.
func (s *Service) probeMTU(ctx context.Context, c report.Connection) doctor.MTUProbe {
	p := doctor.MTUProbe{Host: cmp.Or(c.Nickname, c.Peer)}
	id, err := peer.ParseID(c.Peer)
	if err == nil {
		ctx, cancel := context.WithTimeout(ctx, s.peerTimeout(id))
		defer cancel()
		p.MTU, p.Largest, err = s.opts.Tunnels.ProbeMTU(ctx, id)
	}
	if err != nil {
		s.opts.Log.Debug("probe the path MTU", "peer", c.Peer, "err", err)
	}
	return p
}

// narrowInterfaces returns doctor.Facts.NarrowInterfaces.
func narrowInterfaces(connections []report.Connection) map[string]string {
	names := map[string]string{}
	for _, c := range connections {
		at, err := netip.ParseAddrPort(c.Endpoint)
		if err != nil || c.MTU >= dualstack.MinMTU {
			continue
		}
		if name, mtu := host.RouteTo(at.Addr()); mtu > 0 && mtu < dualstack.MinMTU {
			names[c.Peer] = name
		}
	}
	return names
}

package subnetroutes

import (
	"net/netip"
	"slices"

	"weft/peer"
	"weft/router/tunnel"
)

// WithPeers completes the inputs from the rest of the host's plan. containers are the addresses of its containers,
// clients those of each WireGuard client, and mtu is that of the WireGuard device.
func (in Inputs) WithPeers(peers []tunnel.Peer, containers []netip.Prefix, clients [][]netip.Prefix, mtu int) Inputs {
	if len(in.Gateways) == 0 {
		return in
	}

	in.Clients = clients
	for _, a := range append(slices.Concat(clients...), containers...) {
		if !slices.Contains(in.Local, a.Masked()) {
			in.Local = append(in.Local, a.Masked())
		}
	}

	in.MTUs = map[peer.ID]int{}
	for _, p := range peers {
		// A peer's allowed IPs outside the range are containers with addresses of the user's choice.
		for _, a := range p.Config.AllowedIPs {
			if a.Addr().Is4() && !in.Range.Contains(a.Addr()) {
				in.Claimed = append(in.Claimed, a)
			}
		}

		// Having an entry means that the peer has a tunnel. A route needs an MTU only on a path that is narrower than
		// the device.
		in.MTUs[p.ID] = 0
		if p.MTU < mtu {
			in.MTUs[p.ID] = p.MTU
		}
	}
	return in
}

// AddToPeers adds each accepted prefix to the allowed IPs of its gateway.
func (p Plan) AddToPeers(peers []tunnel.Peer) {
	for i, x := range peers {
		for _, r := range p.Host.Accepted {
			if p.Via[r.Prefix] == x.ID {
				peers[i].Config.AllowedIPs = append(slices.Clip(peers[i].Config.AllowedIPs), r.Destinations()...)
			}
		}
	}
}

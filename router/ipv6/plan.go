package ipv6

import (
	"net/netip"
	"slices"

	"weft/internal/dualstack"
	"weft/internal/prefixes"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/tunnel"
)

// Inputs is what a plan needs to know about IPv6 on this host.
type Inputs struct {
	Range  dualstack.Range // zero: not in use on this host
	Unable bool
}

// AddToPeers completes peers that are planned for IPv4: one that carries IPv6 gets the twins of its allowed IPs. It
// returns the hosts, including self, that local workloads can reach over IPv6.
func AddToPeers(
	peers []tunnel.Peer, in Inputs, self peer.ID, hosts []mesh.Host, workloads []attach.Workload,
) (reachable map[peer.ID]bool) {
	if !in.Range.IsValid() || in.Unable {
		return nil
	}

	carries := make(map[peer.ID]bool, len(hosts))
	for _, h := range hosts {
		carries[h.ID] = h.Record.Has(mesh.FeatureIPv6)
	}

	// A peer's allowed IPs may contain the address of a local container. In IPv4, rp_filter keeps the peer from using
	// that as a source. IPv6 has no rp_filter, so the twins of those addresses are left out.
	isLocalTwin := map[netip.Prefix]bool{}
	for _, l := range workloads {
		for _, a := range l.Addrs {
			isLocalTwin[in.Range.Subnet(prefixes.Host(a.Addr()))] = true
		}
	}

	reachable = map[peer.ID]bool{self: true}
	for i, p := range peers {
		if !carries[p.ID] {
			continue
		}

		allowed := slices.Concat(p.Config.AllowedIPs, in.Range.Subnets(p.Config.AllowedIPs))
		allowed = slices.DeleteFunc(allowed, func(a netip.Prefix) bool { return isLocalTwin[a] })
		slices.SortFunc(allowed, netip.Prefix.Compare)
		peers[i].Config.AllowedIPs, peers[i].IPv6 = allowed, true
		// IPv6 cannot cross a path with a smaller MTU.
		if p.MTU >= dualstack.MinMTU {
			reachable[p.ID] = true
		}
	}
	return reachable
}

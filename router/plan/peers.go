package plan

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
	"weft/peer/wireguard"
	"weft/router/payload"
	"weft/router/tunnel"
)

// keepalive keeps NAT and firewall mappings open. RFC 4787 requires two minutes for UDP, but some devices expire
// them after 30 s.
const keepalive = 25 * time.Second

// planPeers returns a WireGuard peer for each other host, and the hosts that get none because another host has their
// key. A peer's allowed IPs are the addresses that its tunnel carries:
//   - Its control address, at which the routers talk to each other.
//   - Its share of the mesh's range, according to in.Ring. That omits the subnets in in.Refused, which it may use for a
//     different network than this host does.
//   - The addresses outside that range which claimOwners assigns to it.
func planPeers(
	in Inputs, claimOwners map[netip.Addr]peer.ID, controlPrefix netip.Prefix,
) (peers []tunnel.Peer, disputes []tunnel.KeyConflict) {
	// Former members get no tunnel: those that were reset (Gone), evicted, or removed as absent ephemeral hosts. But a
	// removed host that has returned needs one, to learn of its removal.
	hosts := slices.DeleteFunc(slices.Clone(in.Hosts), func(h mesh.Host) bool {
		removal, removed := in.Removed[h.ID]
		staysRemoved := removed && !removal.Rejoining
		return h.Self || in.Gone[h.ID] || staysRemoved || h.Liveness == mesh.Evicted ||
			h.Record.WireGuard.IsZero()
	})
	keyOwner, disputes := tunnel.KeyOwners(hosts, in.Self, in.Key, in.HasKey)

	claimed := map[peer.ID][]netip.Prefix{}
	for addr, id := range claimOwners {
		claimed[id] = append(claimed[id], prefixes.Host(addr))
	}

	peers = slices.Grow(peers, len(hosts))
	for _, h := range hosts {
		maxMTU := in.MTUs.toHost(h.ID)
		if keyOwner[h.Record.WireGuard] != h.ID {
			continue
		}

		allowed := []netip.Prefix{prefixes.Host(peer.ControlAddr(in.MeshID.Control(), h.ID))}
		// A removed host may use only the addresses that it has been granted since.
		if removal, removed := in.Removed[h.ID]; removed {
			allowed = append(allowed, removal.Regranted...)
		} else if in.Ring != nil {
			allowed = append(allowed, in.Ring.Owned(ipam.HostID(h.ID))...)
		}
		if in.Refused != nil {
			allowed = subtractRefused(allowed, in.Refused(h.ID))
		}
		allowed = append(allowed, claimed[h.ID]...)
		slices.SortFunc(allowed, netip.Prefix.Compare)

		// The tunnel tries the endpoints that the host announces, and then those at which this host has seen it. It
		// skips unusable ones, and those of an IP version that this host lacks, unless there are no others.
		endpoints := candidateEndpoints(h, in.Observe(h.ID))
		peers = append(peers, tunnel.Peer{
			ID:     h.ID,
			Device: h.Record.DeviceGeneration(),
			MTU:    in.PathMTU(h.Record.WireGuard, maxMTU),
			MaxMTU: maxMTU,
			Config: wireguard.PeerConfig{
				PublicKey:    h.Record.WireGuard,
				PresharedKey: in.PSK(h.Record.WireGuard),
				AllowedIPs:   slices.Compact(allowed),
				Keepalive:    keepalive,
			},
			Candidates: inOwnFamilies(
				usableEndpoints(endpoints, controlPrefix, in.Range, in.ReachesOutsideMesh), in.OwnEndpoints),
		})
	}

	slices.SortFunc(peers, func(a, b tunnel.Peer) int { return a.ID.Compare(b.ID) })
	return peers, disputes
}

// candidateEndpoints returns the endpoints that a host's tunnel may try, best first. While some are withheld, the
// address at which it was last heard stands in for them, so that the device does not keep sending to one of them.
func candidateEndpoints(h mesh.Host, observed []netip.AddrPort) []netip.AddrPort {
	all := slices.Concat(h.Record.Endpoints, observed)
	if len(h.Withheld) == 0 {
		return all
	}
	all = slices.DeleteFunc(all, func(at netip.AddrPort) bool { return slices.Contains(h.Withheld, at) })
	return append(all, h.LastAddr)
}

// subtractRefused returns the parts of some blocks that are outside the refused IPv4 subnets.
func subtractRefused(blocks, refused []netip.Prefix) []netip.Prefix {
	if len(refused) == 0 {
		return blocks
	}
	var rest []netip.Prefix
	for _, b := range blocks {
		rest = append(rest, prefixes.Subtract(b, refused)...)
	}
	return rest
}

// ResolveClaims assigns each claimed address to the claimant with the lowest peer ID, and lists the conflicts.
func ResolveClaims(claims []payload.Claim) (map[netip.Addr]peer.ID, []string) {
	owner := map[netip.Addr]peer.ID{}
	var conflicts []string
	for _, c := range claims {
		have, taken := owner[c.Addr.Addr()]
		if taken && have != c.Host {
			conflicts = append(conflicts,
				c.Addr.Addr().String()+" is claimed by "+have.String()+" and by "+c.Host.String())
		}
		if !taken || c.Host.Compare(have) < 0 {
			owner[c.Addr.Addr()] = c.Host
		}
	}

	slices.Sort(conflicts)
	return owner, slices.Compact(conflicts)
}

// usableEndpoints drops endpoints inside the mesh's own prefixes, unless a local network has them. A tunnel that is
// routed through itself carries nothing and wastes CPU.
func usableEndpoints(
	endpoints []netip.AddrPort, control, meshRange netip.Prefix, reaches func(netip.Addr) bool,
) []netip.AddrPort {
	var out []netip.AddrPort
	for _, e := range endpoints {
		if !e.IsValid() || control.Contains(e.Addr()) || slices.Contains(out, e) {
			continue
		}
		if meshRange.IsValid() && meshRange.Contains(e.Addr().Unmap()) && !reaches(e.Addr().Unmap()) {
			continue
		}
		out = append(out, e)
	}
	return out
}

// inOwnFamilies drops the endpoints of an address family that this host lacks, unless no others remain.
func inOwnFamilies(endpoints, own []netip.AddrPort) []netip.AddrPort {
	out := slices.DeleteFunc(slices.Clone(endpoints), func(e netip.AddrPort) bool {
		return !slices.ContainsFunc(own, func(o netip.AddrPort) bool {
			return o.Addr().Unmap().Is4() == e.Addr().Unmap().Is4()
		})
	})
	if len(out) == 0 {
		return endpoints
	}
	return out
}

package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/host"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/peer"
	"weft/router/attach"
	"weft/router/tunnel"
)

// planHost returns the configuration of the host's routes, firewall and bridge. A control address is the address inside
// the tunnels at which a router talks to the others, and controlPrefix contains those of all hosts.
func planHost(in Inputs, peers []tunnel.Peer, controlPrefix netip.Prefix) host.Config {
	config := host.Config{
		Control:              peer.ControlAddr(in.MeshID.Control(), in.Self),
		ControlPrefix:        controlPrefix,
		GossipPort:           in.Ports.Gossip,
		AdvertisedGossipPort: in.Ports.AdvertisedGossip,
		NoRewrites:           in.NoRewrites,
		JoinPort:             in.Ports.Underlay,
		RelayPort:            in.Ports.Relay,
		MulticastPort:        in.Ports.Multicast,
		ListenPort:           in.Ports.Underlay,
		MTU:                  in.MTUs.Device,
		DNS:                  in.DNS,
		DNSSocketPort:        in.DNSSocketPort,
		CatalogPort:          in.Catalog,
		Exposure:             in.Exposed,
	}

	// MeshPrefixes get a route into the mesh: the mesh's range, and below, any subnets outside it. OwnedPrefixes are
	// this host's share of the range.
	if in.Range.IsValid() {
		config.MeshPrefixes = append(config.MeshPrefixes, in.Range)
		config.OwnedPrefixes = in.Ring.Owned(ipam.HostID(in.Self))
	}

	// Add the local containers. A subnet outside the mesh's range gets a route only if one of them uses it. Otherwise,
	// another host could divert this host's traffic by announcing a subnet.
	config.Containers = slices.Grow(config.Containers, len(in.Local))
	for _, local := range in.Local {
		for _, addr := range local.Addrs {
			if !prefixes.Contains(in.Range, addr) {
				config.MeshPrefixes = append(config.MeshPrefixes, addr.Masked())
			}
		}

		if local.Running {
			// Multicast bypasses the firewall, so a container with access rules gets only unicast.
			config.Containers = append(config.Containers, host.Container{
				Veth:        host.VethName(local.Key),
				Addrs:       local.Addrs,
				MAC:         local.MAC,
				NetNS:       local.NetNS,
				UnicastOnly: local.Access.Restricted(),
				IPv6:        local.IPv6,
			})
			continue
		}

		// The container is stopped. Packets to its addresses are dropped at first, so that a client's retry reaches it
		// after a restart. rejectAfterGrace has them rejected later.
		for _, addr := range local.Addrs {
			config.InactiveAddrs = append(config.InactiveAddrs, addr.Addr())
		}
	}

	for _, addr := range in.RecentlyReleased {
		// A recently released address is inactive too, unless another host has taken over its range.
		if prefixes.AnyContains(config.OwnedPrefixes, addr) {
			config.InactiveAddrs = append(config.InactiveAddrs, addr)
		}
	}
	slices.SortFunc(config.InactiveAddrs, netip.Addr.Compare)
	config.MeshPrefixes = prefixes.Outermost(config.MeshPrefixes)

	// A peer whose path has a lower MTU than the device gets narrower routes with that MTU.
	for _, remote := range peers {
		if remote.MTU >= in.MTUs.Device {
			continue
		}
		for _, allowed := range remote.Config.AllowedIPs {
			covers := func(p netip.Prefix) bool { return prefixes.Contains(p, allowed) }
			if slices.ContainsFunc(config.MeshPrefixes, covers) {
				config.PathMTUs = append(config.PathMTUs, host.PathMTU{Prefix: allowed, MTU: remote.MTU})
			}
		}
	}

	slices.SortFunc(config.PathMTUs, func(a, b host.PathMTU) int { return a.Prefix.Compare(b.Prefix) })
	slices.SortFunc(config.Containers, func(a, b host.Container) int { return cmp.Compare(a.Veth, b.Veth) })
	return config
}

// planNode adds node mode to the host's configuration.
func planNode(config *host.Config, local []attach.Workload) {
	// An exposure would divert the host's routes to its containers, and with them the replies to their egress.
	config.Node, config.Exposure = host.Node{Enabled: true}, host.Exposure{}

	i := slices.IndexFunc(local, func(l attach.Workload) bool { return l.Key == attach.NodeKey })
	if i < 0 || len(local[i].Addrs) == 0 {
		return
	}
	config.Node.Addr = local[i].Addrs[0]
	// Unlike other reservations, the node's address is in use on this host.
	if k := slices.Index(config.InactiveAddrs, config.Node.Addr.Addr()); k >= 0 {
		config.InactiveAddrs = slices.Delete(config.InactiveAddrs, k, k+1)
	}
}

package router

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"weft/host"
	"weft/internal/dualstack"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/attach"
	"weft/router/internal/guard"
	"weft/router/internal/ipv6"
	"weft/router/internal/policy"
	"weft/router/internal/routes"
	"weft/router/internal/wgclients"
	"weft/router/payload"
	"weft/router/space"
	"weft/router/tunnel"
)

// keepalive keeps NAT and firewall mappings open. RFC 4787 requires two minutes for UDP, but some devices expire
// them after 30 s.
const keepalive = 25 * time.Second

// inputs is everything that the host's desired state depends on. planMesh and makePlan are pure functions of it.
type inputs struct {
	Self    peer.ID
	Key     peer.Key // of this host's own device
	MeshID  secret.MeshID
	Hosts   []mesh.Host
	Gone    map[peer.ID]bool              // of Hosts: reset, no tunnel is kept for them
	Removed map[peer.ID]space.RemovedHost // ephemeral hosts whose former addresses are refused
	Refused func(peer.ID) []netip.Prefix  // the subnets in which a host's addresses are refused; nil: none
	Ring    *ipam.Ring                    // nil without IPAM or before the ring is known
	Range   netip.Prefix
	Port    int // for joins and tunnels
	Gossip  int // where gossip listens
	MTUs    mtus
	PathMTU func(k peer.Key, largest int) int // the path MTU to a host, at most largest
	PSK     func(peer.Key) peer.Key
	Claims  []payload.Claim
	Local   []attach.Local
	Held    []netip.Addr // released, but not yet reusable
	DNS     []netip.AddrPort
	Own     []netip.AddrPort               // this host's own addresses; none: not known
	Observe func(peer.ID) []netip.AddrPort // endpoints learnt here, tried after the announced ones
	Holds   func(peer.Key, peer.ID) bool   // the host already holds the key
	Exposed host.Exposure
	Catalog int // the catalog's port; 0: disabled
	Node    bool
	Policy  *host.Policy          // nil: none
	Reaches func(netip.Addr) bool // an address in the range has a route outside the mesh

	NoRewrites bool // see host.Config.NoRewrites

	Clients  []wgclients.Client        // those that have not expired
	Reserved map[string][]netip.Prefix // their addresses by name, without those that other hosts own
	Access   guard.Observed
	Routes   routes.Inputs
	IPv6     ipv6.Inputs
}

// plan is the desired state of the host, except for DNS records and virtual IPs: the names loop applies those, so that
// they never wait for the tunnels.
type plan struct {
	Peers []tunnel.Peer // sorted by host; no two have one key
	Host  host.Config
	// Clients, Access and Routes are the features' own plans. Host includes their parts of the firewall.
	Clients wgclients.Plan
	Access  guard.Plan
	Routes  routes.Plan
	// Pods holds the addresses of local Kubernetes pods.
	Pods map[netip.Addr]bool
	// Reverse lists the ranges whose PTR queries are answered here.
	Reverse []netip.Prefix
	// ClaimConflicts are addresses that more than one host claims.
	ClaimConflicts []string
	// KeyDisputes lists the hosts that advertise another host's WireGuard key, and so get no tunnel.
	KeyDisputes []tunnel.Dispute
	// IPv6Hosts are the hosts, including this one, that local workloads can reach over IPv6.
	IPv6Hosts map[peer.ID]bool
}

// meshPlan is the part of a plan that does not depend on this host's containers. It takes most of the time in a large
// mesh.
type meshPlan struct {
	clients   wgclients.Plan
	hosts     []mesh.Host               // that may get a tunnel
	peers     []tunnel.Peer             // without IPv6 and routes
	sources   map[string][]netip.Prefix // the allowed IPs of peers, by host ID
	disputes  []tunnel.Dispute
	conflicts []string
}

// planMesh computes the first part of the desired state. It does not read what reconciler.completeView sets.
func planMesh(in inputs) meshPlan {
	var m meshPlan
	m.clients = wgclients.MakePlan(wgclients.Inputs{
		Clients:   in.Clients,
		Reserved:  in.Reserved,
		Hosts:     in.Hosts,
		ServesDNS: wgclients.ServesDNS(in.DNS) && !in.NoRewrites,
	})
	m.hosts, m.clients.Hosts = m.clients.Hosts, nil // unsorted, so they are not part of the plan
	in.Hosts = m.hosts
	prefix := peer.ControlPrefix(in.MeshID.Control())
	evicted := map[peer.ID]bool{}
	for _, h := range in.Hosts {
		if h.Liveness == mesh.Evicted {
			evicted[h.ID] = true
		}
	}
	// The ring alone decides about addresses of the range: a claim inside it
	// would let a member take another's address.
	claims := slices.DeleteFunc(slices.Clone(in.Claims), func(c payload.Claim) bool {
		_, removed := in.Removed[c.Host]
		inRange := in.Range.IsValid() && in.Range.Contains(c.Addr.Addr())
		return removed || evicted[c.Host] || inRange ||
			prefix.Contains(c.Addr.Addr()) || dualstack.ForMesh(in.MeshID.Control()).Prefix().Contains(c.Addr.Addr())
	})
	owner, conflicts := resolveClaims(claims)
	m.conflicts = conflicts
	m.peers, m.disputes = planPeers(in, owner, prefix)
	m.sources = make(map[string][]netip.Prefix, len(m.peers))
	for _, x := range m.peers {
		m.sources[x.ID.String()] = x.Config.AllowedIPs
	}
	return m
}

// makePlan completes the desired state. Its outputs are sorted, so that equal inputs give equal plans.
func makePlan(in inputs, m meshPlan) plan {
	p := plan{Peers: slices.Clone(m.peers), Clients: m.clients, ClaimConflicts: m.conflicts, KeyDisputes: m.disputes}
	in.Hosts = m.hosts
	p.Host = planHost(in, p.Peers, peer.ControlPrefix(in.MeshID.Control()))
	if in.Node {
		planNode(&p.Host, in.Local)
		policy.AddToHost(&p.Host, in.Policy)
	}
	p.Reverse, p.Pods = p.Host.Covered, podAddrs(in.Local)
	p.Access = guard.MakePlan(guard.Inputs{
		Observed: in.Access,
		Local:    in.Local,
		Clients:  p.Clients.Addrs(),
		Own:      ownSources(p.Host.Part, in.Local),
		Others:   m.sources,
	})
	p.Host.Clients, p.Host.Access = p.Clients.Host, p.Access.Host()
	p.Host.IPv6, p.IPv6Hosts = in.IPv6.Range, ipv6.AddToPeers(p.Peers, in.IPv6, in.Self, in.Hosts, in.Local)
	// Routes come last: the steps above take a peer's allowed IPs for addresses that the peer owns.
	var addrs []netip.Prefix
	for _, l := range in.Local {
		addrs = append(addrs, l.Addrs...)
	}
	p.Routes = routes.MakePlan(in.Routes.WithPeers(p.Peers, addrs, p.Clients.Addrs(), p.Host.MTU))
	p.Routes.AddToPeers(p.Peers)
	p.Host.Routes = p.Routes.Host
	return p
}

// ownSources returns the addresses from which this host may send: its part of the range, and those of its containers.
func ownSources(part []netip.Prefix, local []attach.Local) []netip.Prefix {
	own := slices.Clone(part)
	for _, l := range local {
		for _, a := range l.Addrs {
			if !prefixes.AnyContains(part, a.Addr()) {
				own = append(own, host128(a.Addr()))
			}
		}
	}
	return own
}

// planPeers returns the WireGuard peers. A peer's allowed IPs are its control address, its ranges in the ring, and
// its claims outside the mesh's range, without the subnets that it may use for another network.
func planPeers(
	in inputs, owner map[netip.Addr]peer.ID, prefix netip.Prefix,
) (peers []tunnel.Peer, disputes []tunnel.Dispute) {
	hosts := slices.DeleteFunc(slices.Clone(in.Hosts), func(h mesh.Host) bool {
		may, removed := in.Removed[h.ID]
		staysRemoved := removed && !may.Rejoining
		return h.Self || in.Gone[h.ID] || staysRemoved || h.Liveness == mesh.Evicted ||
			h.Record.WireGuard.IsZero()
	})
	whose, disputes := tunnel.KeyOwners(hosts, in.Self, in.Key, in.Holds)
	claimed := map[peer.ID][]netip.Prefix{}
	for addr, id := range owner {
		claimed[id] = append(claimed[id], host128(addr))
	}
	peers = slices.Grow(peers, len(hosts))
	for _, h := range hosts {
		largest := in.MTUs.of(h.ID)
		if whose[h.Record.WireGuard] != h.ID {
			continue
		}
		allowed := []netip.Prefix{host128(peer.ControlAddr(in.MeshID.Control(), h.ID))}
		if may, removed := in.Removed[h.ID]; removed {
			allowed = append(allowed, may.Regranted...)
		} else if in.Ring != nil {
			allowed = append(allowed, in.Ring.Owned(ipam.Owner(h.ID))...)
		}
		if in.Refused != nil {
			allowed = without(allowed, in.Refused(h.ID))
		}
		allowed = append(allowed, claimed[h.ID]...)
		slices.SortFunc(allowed, netip.Prefix.Compare)
		endpoints := candidates(h, in.Observe(h.ID))
		peers = append(peers, tunnel.Peer{
			ID:      h.ID,
			Device:  h.Record.Device(),
			MTU:     in.PathMTU(h.Record.WireGuard, largest),
			Largest: largest,
			Config: peer.Config{
				PublicKey:    h.Record.WireGuard,
				PresharedKey: in.PSK(h.Record.WireGuard),
				AllowedIPs:   slices.Compact(allowed),
				Keepalive:    keepalive,
			},
			Try: sameFamily(usableEndpoints(endpoints, prefix, in.Range, in.Reaches), in.Own),
		})
	}
	slices.SortFunc(peers, func(a, b tunnel.Peer) int { return a.ID.Compare(b.ID) })
	return peers, disputes
}

// candidates returns the endpoints that a host's tunnel may try, best first. While some are withheld, the address at
// which it was last heard stands in for them, so that the device does not keep sending to one of them.
func candidates(h mesh.Host, observed []netip.AddrPort) []netip.AddrPort {
	all := slices.Concat(h.Record.Endpoints, observed)
	if len(h.Withheld) == 0 {
		return all
	}
	all = slices.DeleteFunc(all, func(at netip.AddrPort) bool { return slices.Contains(h.Withheld, at) })
	return append(all, h.LastHeard)
}

// without returns the parts of some blocks that are outside the refused IPv4 subnets.
func without(blocks, refused []netip.Prefix) []netip.Prefix {
	if len(refused) == 0 {
		return blocks
	}
	var rest []netip.Prefix
	for _, b := range blocks {
		rest = append(rest, prefixes.Subtract(b, refused)...)
	}
	return rest
}

// planHost returns the configuration of the host's routes, firewall and bridge.
func planHost(in inputs, peers []tunnel.Peer, prefix netip.Prefix) host.Config {
	c := host.Config{
		Control:       peer.ControlAddr(in.MeshID.Control(), in.Self),
		ControlPrefix: prefix,
		GossipPort:    in.Gossip,
		GossipAs:      DefaultGossipPort,
		NoRewrites:    in.NoRewrites,
		JoinPort:      in.Port,
		RelayPort:     relayPort,
		MulticastPort: multicastPort,
		ListenPort:    in.Port,
		MTU:           in.MTUs.device,
		DNS:           in.DNS,
		CatalogPort:   in.Catalog,
		Exposure:      in.Exposed,
	}
	if in.Range.IsValid() {
		c.Covered = append(c.Covered, in.Range)
		c.Part = in.Ring.Owned(ipam.Owner(in.Self))
	}
	// Only subnets that local containers use get a route, so that another host cannot divert this host's traffic by
	// announcing a subnet.
	for _, a := range in.Local {
		for _, addr := range a.Addrs {
			if !prefixes.Contains(in.Range, addr) {
				c.Covered = append(c.Covered, addr.Masked())
			}
		}
		if a.Running {
			c.Local = append(c.Local, host.Local{
				Veth:        host.VethName(a.Key),
				Addrs:       a.Addrs,
				MAC:         a.MAC,
				NetNS:       a.NetNS,
				UnicastOnly: a.Access.Restricted(),
				IPv6:        a.IPv6,
			})
			continue
		}
		for _, addr := range a.Addrs {
			c.Kept = append(c.Kept, addr.Addr())
		}
	}
	for _, addr := range in.Held {
		// Skip addresses in ranges that were taken over.
		if prefixes.AnyContains(c.Part, addr) {
			c.Kept = append(c.Kept, addr)
		}
	}
	slices.SortFunc(c.Kept, netip.Addr.Compare)
	c.Covered = prefixes.Outermost(c.Covered)
	for _, x := range peers {
		if x.MTU >= in.MTUs.device {
			continue
		}
		for _, a := range x.Config.AllowedIPs {
			covers := func(p netip.Prefix) bool { return prefixes.Contains(p, a) }
			if slices.ContainsFunc(c.Covered, covers) {
				c.Narrow = append(c.Narrow, host.Narrow{Prefix: a, MTU: x.MTU})
			}
		}
	}
	slices.SortFunc(c.Narrow, func(a, b host.Narrow) int { return a.Prefix.Compare(b.Prefix) })
	slices.SortFunc(c.Local, func(a, b host.Local) int { return cmp.Compare(a.Veth, b.Veth) })
	return c
}

// resolveClaims assigns each claimed address to the claimant with the lowest peer ID, and lists the conflicts.
func resolveClaims(claims []payload.Claim) (map[netip.Addr]peer.ID, []string) {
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
func usableEndpoints(es []netip.AddrPort, control, whole netip.Prefix, reaches func(netip.Addr) bool) []netip.AddrPort {
	var out []netip.AddrPort
	for _, e := range es {
		if !e.IsValid() || control.Contains(e.Addr()) || slices.Contains(out, e) {
			continue
		}
		if whole.IsValid() && whole.Contains(e.Addr().Unmap()) && !reaches(e.Addr().Unmap()) {
			continue
		}
		out = append(out, e)
	}
	return out
}

// sameFamily drops the endpoints of an address family that this host lacks, unless no others remain.
func sameFamily(es, own []netip.AddrPort) []netip.AddrPort {
	out := slices.DeleteFunc(slices.Clone(es), func(e netip.AddrPort) bool {
		return !slices.ContainsFunc(own, func(o netip.AddrPort) bool {
			return o.Addr().Unmap().Is4() == e.Addr().Unmap().Is4()
		})
	})
	if len(out) == 0 {
		return es
	}
	return out
}

func host128(a netip.Addr) netip.Prefix { return netip.PrefixFrom(a, a.BitLen()) }

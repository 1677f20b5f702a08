// Package plan computes the desired state of a host: its WireGuard peers, routes and firewall.
//
// [ForMesh] plans what depends on the other hosts, and [Make] adds this host's containers. A container's start repeats
// only Make. Both are pure functions of [Inputs]; the router's reconciler collects those and applies the [Plan].
package plan

import (
	"cmp"
	"net/netip"
	"slices"

	"weft/host"
	"weft/internal/dualstack"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/secret"
	"weft/peer"
	"weft/router/access"
	"weft/router/access/kubepolicy"
	"weft/router/addrspace"
	"weft/router/attach"
	"weft/router/ipv6"
	"weft/router/payload"
	"weft/router/subnetroutes"
	"weft/router/tunnel"
	"weft/router/wgclients"
)

// Inputs is everything that the host's desired state depends on. ForMesh and Make are pure functions of it.
type Inputs struct {
	Self               peer.ID
	Key                peer.Key // of this host's own device
	MeshID             secret.MeshID
	Hosts              []mesh.Host
	Gone               map[peer.ID]bool                  // of Hosts: reset, no tunnel is kept for them
	Removed            map[peer.ID]addrspace.RemovedHost // ephemeral hosts whose former addresses are refused
	Refused            func(peer.ID) []netip.Prefix      // the subnets in which a host is refused; nil: none
	Ring               *ipam.Ring                        // nil without IPAM or before the ring is known
	Range              netip.Prefix
	Ports              Ports
	MTUs               MTUs
	PathMTU            func(k peer.Key, largest int) int // the path MTU to a host, at most largest
	PSK                func(peer.Key) peer.Key
	Claims             []payload.Claim
	Local              []attach.Workload
	RecentlyReleased   []netip.Addr // not yet reusable
	DNS                []netip.AddrPort
	OwnEndpoints       []netip.AddrPort               // this host's own addresses; none: not known
	Observe            func(peer.ID) []netip.AddrPort // endpoints learnt here, tried after the announced ones
	HasKey             func(peer.Key, peer.ID) bool   // the host already holds the key
	Exposed            host.Exposure
	Catalog            int // the catalog's port; 0: disabled
	Node               bool
	Policy             *host.Policy          // nil: none
	ReachesOutsideMesh func(netip.Addr) bool // an address in the range has a route outside the mesh

	GraceOver map[netip.Addr]bool // the addresses of Local and RecentlyReleased that are rejected: see Grace

	NoRewrites    bool   // see host.Config.NoRewrites
	DNSSocketPort uint16 // see host.Config.DNSSocketPort

	Clients     []wgclients.Client        // those that have not expired
	ClientAddrs map[string][]netip.Prefix // their addresses by name, without those that other hosts own
	Access      access.Observed
	Routes      subnetroutes.Inputs
	IPv6        ipv6.Inputs
}

// Ports are the router's own port numbers.
type Ports struct {
	Underlay         int // for joins and tunnels
	Gossip           int // where gossip listens
	AdvertisedGossip int // where other hosts send gossip
	Relay            int
	Multicast        int
}

// MTUs are the tunnel MTUs that the underlay allows, in bytes.
type MTUs struct {
	Device int             // the maximum over all hosts
	To     map[peer.ID]int // nil: the device MTU applies to every host
}

// toHost returns the tunnel MTU that this host's own interfaces allow toward another host.
func (m MTUs) toHost(id peer.ID) int { return cmp.Or(m.To[id], m.Device) }

// Plan is the desired state of the host, except for DNS records and virtual IPs: the names loop applies those, so that
// they never wait for the tunnels.
type Plan struct {
	Peers []tunnel.Peer // sorted by host; no two have one key
	Host  host.Config
	// Clients, Access and Routes are the features' own plans. Host includes their parts of the firewall.
	Clients wgclients.Plan
	Access  access.Plan
	Routes  subnetroutes.Plan
	// Pods holds the addresses of local Kubernetes pods.
	Pods map[netip.Addr]bool
	// Reverse lists the ranges whose PTR queries are answered here.
	Reverse []netip.Prefix
	// ClaimConflicts are addresses that more than one host claims.
	ClaimConflicts []string
	// KeyDisputes lists the hosts that advertise another host's WireGuard key, and so get no tunnel.
	KeyDisputes []tunnel.KeyConflict
	// IPv6Hosts are the hosts, including this one, that local workloads can reach over IPv6.
	IPv6Hosts map[peer.ID]bool
}

// Mesh is the part of a plan that does not depend on this host's containers. It takes most of the time in a large
// mesh.
type Mesh struct {
	clients        wgclients.Plan
	hosts          []mesh.Host               // that may get a tunnel
	peers          []tunnel.Peer             // without IPv6 and routes
	allowedIPs     map[string][]netip.Prefix // the allowed IPs of peers, by host ID
	keyDisputes    []tunnel.KeyConflict
	claimConflicts []string
}

// ForMesh computes the first part of the desired state. It does not read Local, Held, Exposed, Policy, IPv6, Access
// or Routes.
func ForMesh(in Inputs) Mesh {
	var part Mesh
	// WireGuard clients come first, because a host that claims a client's key without proof gets no tunnel.
	part.clients = wgclients.MakePlan(wgclients.Inputs{
		Clients:   in.Clients,
		Reserved:  in.ClientAddrs,
		Hosts:     in.Hosts,
		ServesDNS: wgclients.ServesDNS(in.DNS) && !in.NoRewrites,
	})
	// The hosts are unsorted, so they are not part of the plan.
	part.hosts, part.clients.Hosts = part.clients.Hosts, nil
	in.Hosts = part.hosts

	controlPrefix := peer.ControlPrefix(in.MeshID.Control())
	evicted := map[peer.ID]bool{}
	for _, h := range in.Hosts {
		if h.Liveness == mesh.Evicted {
			evicted[h.ID] = true
		}
	}

	// A claim is a host's announcement of a static address. The ring alone decides about addresses of the range, so a
	// claim inside it would let a member take another's address. The same holds for the control addresses and the IPv6
	// range.
	claims := slices.DeleteFunc(slices.Clone(in.Claims), func(c payload.Claim) bool {
		_, removed := in.Removed[c.Host]
		inRange := in.Range.IsValid() && in.Range.Contains(c.Addr.Addr())
		ipv6Range := dualstack.ForMesh(in.MeshID.Control()).Prefix()
		isReserved := controlPrefix.Contains(c.Addr.Addr()) || ipv6Range.Contains(c.Addr.Addr())
		return removed || evicted[c.Host] || inRange || isReserved
	})
	claimOwners, conflicts := ResolveClaims(claims)
	part.claimConflicts = conflicts

	part.peers, part.keyDisputes = planPeers(in, claimOwners, controlPrefix)
	part.allowedIPs = make(map[string][]netip.Prefix, len(part.peers))
	for _, remote := range part.peers {
		part.allowedIPs[remote.ID.String()] = remote.Config.AllowedIPs
	}
	return part
}

// Make completes the desired state. Its outputs are sorted, so that equal inputs give equal plans.
func Make(in Inputs, meshPlan Mesh) Plan {
	plan := Plan{
		Peers:          slices.Clone(meshPlan.peers),
		Clients:        meshPlan.clients,
		ClaimConflicts: meshPlan.claimConflicts,
		KeyDisputes:    meshPlan.keyDisputes,
	}
	in.Hosts = meshPlan.hosts
	plan.Host = planHost(in, plan.Peers, peer.ControlPrefix(in.MeshID.Control()))
	if in.Node {
		planNode(&plan.Host, in.Local)
		kubepolicy.AddToHost(&plan.Host, in.Policy)
	}
	// Servers look up their clients' names, and would wait for the upstream servers, or those of AS112, to answer.
	plan.Reverse = append(slices.Clip(plan.Host.MeshPrefixes), host.PublicPrefix)
	plan.Pods = podAddrs(in.Local)

	// The access rules need to know which host may send from which addresses.
	plan.Access = access.MakePlan(access.Inputs{
		Observed: in.Access,
		Local:    in.Local,
		Clients:  plan.Clients.Addrs(),
		Own:      ownSources(plan.Host.OwnedPrefixes, in.Local),
		Others:   meshPlan.allowedIPs,
	})
	plan.Host.Clients, plan.Host.Access = plan.Clients.Host, plan.Access.Host()
	plan.Host.Publishers = plan.Access.PublisherAddrs()
	plan.rejectAfterGrace(in)
	// Dual-stack peers also get the IPv6 counterparts of their allowed IPs.
	plan.Host.IPv6, plan.IPv6Hosts = in.IPv6.Range, ipv6.AddToPeers(plan.Peers, in.IPv6, in.Self, in.Hosts, in.Local)

	// Routes come last: the steps above take a peer's allowed IPs for addresses that the peer owns.
	addrs := make([]netip.Prefix, 0, len(in.Local))
	for _, l := range in.Local {
		addrs = append(addrs, l.Addrs...)
	}
	plan.Routes = subnetroutes.MakePlan(in.Routes.WithPeers(plan.Peers, addrs, plan.Clients.Addrs(), plan.Host.MTU))
	plan.Routes.AddToPeers(plan.Peers)
	plan.Host.Routes = plan.Routes.Host
	return plan
}

// ownSources returns the addresses from which this host may send: its part of the range, and those of its containers.
func ownSources(part []netip.Prefix, local []attach.Workload) []netip.Prefix {
	own := slices.Clone(part)
	for _, l := range local {
		for _, a := range l.Addrs {
			if !prefixes.AnyContains(part, a.Addr()) {
				own = append(own, prefixes.Host(a.Addr()))
			}
		}
	}
	return own
}

// podAddrs returns the addresses of the Kubernetes pods among local.
func podAddrs(local []attach.Workload) map[netip.Addr]bool {
	pods := map[netip.Addr]bool{}
	for _, l := range local {
		if !l.Pod {
			continue
		}
		for _, p := range l.Addrs {
			pods[p.Addr()] = true
		}
	}
	return pods
}

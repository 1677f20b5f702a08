package ipv6

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
	"weft/router/payload"
	"weft/router/replicated"
)

var kind = replicated.Kind[payload.DualStack]{
	ID:      oplog.KindIPv6,
	Name:    "dual-stack subnets",
	Encode:  payload.EncodeDualStack,
	Parse:   payload.ParseDualStack,
	Compare: payload.DualStack.Compare,
}

// registryOptions are the dependencies of a registry.
type registryOptions struct {
	Self    peer.ID
	Local   func() []payload.DualStack // describes this host's workloads
	Reaches func(peer.ID) bool         // reports whether IPv6 works between this host and another; must not block
}

// registry implements dns.DualStack. Hosts are identified by the text form of their peer ID.
type registry struct {
	opts    registryOptions
	entries *replicated.Set[payload.DualStack]
	current atomic.Pointer[snapshot]
}

// snapshot is immutable.
type snapshot struct {
	self  dualStackHost
	hosts map[string]dualStackHost // only those with a dual-stack subnet
}

// dualStackHost holds what one host announces: its dual-stack subnets, and the addresses that are exceptions in them.
type dualStackHost struct {
	id     peer.ID
	values map[payload.DualStack]bool
}

func newHost(id peer.ID, values []payload.DualStack) dualStackHost {
	h := dualStackHost{id, make(map[payload.DualStack]bool, len(values))}
	for _, v := range values {
		h.values[v] = true
	}
	return h
}

// isDualStack reports whether an address is in one of the host's dual-stack subnets, and is not an exception.
func (h dualStackHost) isDualStack(addr netip.Prefix) bool {
	return len(h.values) > 0 && h.values[payload.DualStack{Prefix: addr.Masked()}] &&
		!h.values[payload.DualStack{Prefix: addr, Except: true}]
}

// newRegistry registers the oplog entries, and returns a registry that is empty until the first Update.
func newRegistry(entries *replicated.Registry, o registryOptions) *registry {
	r := &registry{opts: o, entries: replicated.Register(entries, kind, o.Local)}
	r.current.Store(new(snapshot))
	return r
}

// Update reads the other hosts' oplogs and this host's workloads. Calls must not be concurrent.
func (r *registry) Update(st *mesh.State) {
	all := maps.Clone(r.entries.All(st))
	// This host's own oplog may lag behind its workloads.
	all[r.opts.Self] = r.opts.Local()

	s := &snapshot{hosts: map[string]dualStackHost{}}
	for id, values := range all {
		if len(values) > 0 {
			s.hosts[id.String()] = newHost(id, values)
		}
	}
	s.self = s.hosts[r.opts.Self.String()]
	r.current.Store(s)
}

// InUse reports whether any host has a dual-stack subnet.
func (r *registry) InUse() bool { return len(r.current.Load().hosts) > 0 }

// Local reports whether an IPv4 address on this host, with the length of its subnet, has an IPv6 counterpart.
func (r *registry) Local(addr netip.Prefix) bool { return r.current.Load().self.isDualStack(addr) }

// Has is like Local for an address on any host.
func (r *registry) Has(host string, addr netip.Prefix) bool {
	return r.current.Load().hosts[host].isDualStack(addr)
}

// Subnets returns the sorted dual-stack subnets of a host.
func (r *registry) Subnets(host string) (subnets []netip.Prefix) {
	for v := range r.current.Load().hosts[host].values {
		if !v.Except {
			subnets = append(subnets, v.Prefix)
		}
	}
	slices.SortFunc(subnets, netip.Prefix.Compare)
	return subnets
}

// Reaches reports whether local workloads can use IPv6 with the dual-stack workloads of a host.
func (r *registry) Reaches(host string) bool {
	h, ok := r.current.Load().hosts[host]
	return ok && r.opts.Reaches(h.id)
}

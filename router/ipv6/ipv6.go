// Package ipv6 is this host's part in dual-stack networks. Every IPv6 address is the twin of an IPv4 address, so the
// package only tracks who has twins, and adds them to the plan, to DNS and to reports.
//
// Each host announces its dual-stack subnets in its oplog. Hosts on older releases announce none, so their workloads
// get no AAAA records. Package attach decides which local workloads are dual-stack.
//
// # Design
//
//   - The /96 is outside the /48 of the control addresses, which the firewall admits to the router's ports.
//   - IPv6 rules and sets are translated from the IPv4 ones, so the families cannot drift apart, and a host
//     without dual-stack workloads has no additional rule.
//   - IPv6 has sets of its own, with the suffix _v6, because nft can list those readably, and NetworkPolicy
//     needs addresses outside the /96.
//   - A host advertises that it can forward IPv6 before it does, so that its first dual-stack workload need
//     not wait for gossip.
//   - A host that uses IPv6 probes the MTU of idle paths, because DNS must withhold AAAA records before a
//     client stalls on a path below 1,280 bytes.
//
// The package starts no goroutine. Reconciliation calls [Feature.Observe], [AddToPeers] and [Feature.Adopt], and
// lookups take no lock.
package ipv6

import (
	"maps"
	"net/netip"
	"slices"
	"sync/atomic"

	"weft/api/report"
	"weft/dns"
	"weft/internal/dualstack"
	"weft/mesh"
	"weft/peer"
	"weft/router/attach"
	"weft/router/core"
	"weft/router/payload"
	"weft/router/replicated"
)

// Options are the settings and dependencies of a Feature.
type Options struct {
	Self    peer.ID
	Range   dualstack.Range // the mesh's
	Always  bool            // the host uses IPv6 before it has a dual-stack workload
	Entries *replicated.Registry

	Local func() []payload.DualStack // describes this host's workloads
	Check func(mtu int) error        // see host.CheckIPv6
	Loops core.Loops
}

// Feature holds what this host knows about IPv6 in the mesh. It is safe for concurrent use.
type Feature struct {
	opts     Options
	registry *registry
	// usesIPv6 is set from the first dual-stack workload until the router exits, so that short-lived containers do not
	// each rewrite the firewall and the allowed IPs of all peers.
	usesIPv6 atomic.Bool
	// cannotCarry means that the last check found that this host cannot carry IPv6.
	cannotCarry    atomic.Bool
	reachableHosts atomic.Pointer[map[peer.ID]bool] // nil before the first Adopt
}

// New registers the oplog entries.
func New(o Options) *Feature {
	f := &Feature{opts: o}
	f.usesIPv6.Store(o.Always)
	f.registry = newRegistry(o.Entries, registryOptions{Self: o.Self, Local: o.Local, Reaches: f.reachesHost})
	return f
}

// Features returns what this host advertises. That does not depend on whether it uses IPv6, so a host's first
// dual-stack workload need not wait for its peers to learn of it.
func (f *Feature) Features() mesh.Features {
	if f.cannotCarry.Load() {
		return 0
	}
	return mesh.FeatureIPv6
}

// Check returns an error with a hint if this host cannot carry dual-stack workloads. An MTU of 0 is not checked.
// Check updates the host's record if the result has changed.
func (f *Feature) Check(mtu int) error {
	err := f.opts.Check(mtu)
	if unable := err != nil; f.cannotCarry.Swap(unable) != unable {
		f.opts.Loops.Changed(core.HostRecord)
	}
	return err
}

// Observe reads the oplogs, and returns the inputs of the next plan. Reading sysctls is slow, so a host that does not
// use IPv6 checks them only in its first reconciliation. Calls must not be concurrent.
func (f *Feature) Observe(st *mesh.State, local []attach.Workload, mtu int) (in Inputs) {
	f.registry.Update(st)
	if slices.ContainsFunc(local, func(l attach.Workload) bool { return len(l.IPv6) > 0 }) {
		f.usesIPv6.Store(true)
	}

	if f.usesIPv6.Load() {
		in.Range = f.opts.Range
	}
	if in.Range.IsValid() || f.reachableHosts.Load() == nil {
		in.Unable = f.Check(mtu) != nil
	}
	return in
}

// Adopt takes the result of [AddToPeers], and reports whether it has changed, and with it the AAAA records.
func (f *Feature) Adopt(reachable map[peer.ID]bool) (changed bool) {
	old := f.reachableHosts.Swap(&reachable)
	return old != nil && !maps.Equal(*old, reachable)
}

func (f *Feature) reachesHost(id peer.ID) bool {
	all := f.reachableHosts.Load()
	return all != nil && (*all)[id]
}

// WithAAAA returns a table that also answers with the IPv6 addresses of dual-stack workloads.
func (f *Feature) WithAAAA(t *dns.Table) *dns.Table {
	if !f.registry.InUse() {
		return t
	}
	return t.WithIPv6(f.opts.Range.Prefix(), f.registry)
}

// WithReverseZone adds the mesh's IPv6 prefix to the ranges whose PTR queries are answered here, if it is in use.
func (f *Feature) WithReverseZone(ranges []netip.Prefix) []netip.Prefix {
	if !f.registry.InUse() {
		return ranges
	}
	return append(slices.Clone(ranges), f.opts.Range.Prefix())
}

// AddToReport adds the mesh's IPv6 prefix, each host's dual-stack subnets and the IPv6 addresses of names to a report.
func (f *Feature) AddToReport(rep *report.Report) {
	if !f.registry.InUse() {
		return
	}

	rep.Router.IPv6Range = f.opts.Range.Prefix()
	for i, p := range rep.Router.Peers {
		rep.Router.Peers[i].DualStack = f.registry.Subnets(p.ID)
	}

	if rep.DNS == nil {
		return
	}
	for i, e := range rep.DNS.Entries {
		if e.Subnet.IsValid() && f.registry.Has(e.Peer, netip.PrefixFrom(e.Address, e.Subnet.Bits())) {
			rep.DNS.Entries[i].IPv6Address = f.opts.Range.Addr(e.Address)
		}
	}
}

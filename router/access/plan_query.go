package access

import (
	"maps"
	"net/netip"
	"slices"

	"weft/dns/directory"
	"weft/router/accessrule"
	"weft/router/attach"
)

// Plan returns the plan that was adopted last. Before the first, it is empty.
func (g *Guard) Plan() Plan { return Plan{g.plan.Load()} }

// Addrs returns the addresses that have a [Target], sorted.
func (p Plan) Addrs() []netip.Addr {
	return slices.SortedFunc(maps.Keys(p.plan.targets), netip.Addr.Compare)
}

// Target returns what has an address on this host, or nil.
func (p Plan) Target(a netip.Addr) *Target { return p.plan.targets[a] }

// Audited returns the addresses whose clients are recorded for `weft denied`. The caller must not modify them.
func (p Plan) Audited() []netip.Addr { return p.plan.access.Audited }

// HostOwns reports whether the host with that ID may send from an address.
func (p Plan) HostOwns(host string, a netip.Addr) bool { return p.plan.hostOwns(host, a) }

// Directory returns the names as the plan has read them, without the records that may admit no address.
func (p Plan) Directory() directory.Directory {
	names := p.plan.names
	names.Counts = p.plan.acceptsRecord
	return names
}

// Publishers returns what the source "published" stands for.
func (p Plan) Publishers() directory.Match { return p.plan.matchSource(accessrule.Published, nil) }

// RuleFor returns the text of the rule that admits a connection to the target, or "" if none does. The caller must
// first check [Target.ClosedBecause].
func (t *Target) RuleFor(source netip.Addr, proto uint8, port uint16) string {
	rule, _ := t.rules.Match(t.resolveName, source, proto, port)
	return rule.Text
}

// RuleForAnyProject is [Target.RuleFor] as if the names in the rules were not limited to the target's Compose project.
func (p Plan) RuleForAnyProject(t *Target, source netip.Addr, proto uint8, port uint16) string {
	withoutProject := attach.Workload{Addrs: []netip.Prefix{t.Subnet}, Access: attach.Access{Literal: t.Literal}}
	resolve := func(name string) (addrs []netip.Addr) {
		for _, w := range p.plan.matchFor(withoutProject, name).Workloads() {
			addrs = append(addrs, w.Addr)
		}
		return addrs
	}
	rule, _ := t.rules.Match(resolve, source, proto, port)
	return rule.Text
}

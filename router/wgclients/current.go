package wgclients

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"weft/api/report"
	"weft/dns/directory"
	"weft/router/payload"
)

// Adopt makes p the plan that the registry reports and announces.
func (r *Registry) Adopt(p Plan) { r.plan.Store(&p) }

// HasAddr reports whether a client that can connect has an address.
func (r *Registry) HasAddr(a netip.Addr) bool {
	p := r.plan.Load()
	return p != nil && slices.ContainsFunc(p.Host.Addrs, func(x netip.Prefix) bool { return x.Addr() == a })
}

// Report describes the clients of the adopted plan, sorted by name.
func (r *Registry) Report() []report.Client {
	p := r.plan.Load()
	if p == nil {
		return nil
	}
	all := p.Report(time.Now(), r.opts.PeerStatus)
	for i, c := range all {
		all[i].Networks = networkNames(r.opts.State.Subnets().ByName, c.Addresses)
	}
	return all
}

// networkNames returns the name of each address's network, or else its subnet.
func networkNames(networks directory.Networks, addrs []netip.Prefix) (names []string) {
	for _, a := range addrs {
		names = append(names, cmp.Or(networks.Name(a), a.Masked().String()))
	}
	return names
}

// Announced returns [Plan.Records] for the adopted plan, and whether they have changed since the last call. Calls must
// not be concurrent.
func (r *Registry) Announced(domain string, defaultSubnet, withheld netip.Prefix) ([]payload.NameKey, bool) {
	p := r.plan.Load()
	// A router that is starting has no plan yet, and must not withdraw the names.
	if p == nil {
		p = new(MakePlan(Inputs{Clients: r.Active(time.Now()), Reserved: r.opts.Reserved()}))
	}

	records := p.Records(domain, defaultSubnet, withheld)
	changed := !slices.Equal(records, r.lastAnnounced)
	r.lastAnnounced = records
	return records, changed
}

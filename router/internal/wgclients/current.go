package wgclients

import (
	"net/netip"
	"slices"
	"time"

	"weft/router/payload"
	"weft/router/report"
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
	return p.Report(time.Now(), r.o.PeerStatus)
}

// Announced returns [Plan.Records] for the adopted plan, and whether they have changed since the last call. Calls must
// not be concurrent.
func (r *Registry) Announced(domain string, defaultSubnet, withheld netip.Prefix) ([]payload.NameKey, bool) {
	p := r.plan.Load()
	if p == nil { // the router is starting, and must not withdraw the names
		p = new(MakePlan(Inputs{Clients: r.Active(time.Now()), Reserved: r.o.Reserved()}))
	}
	records := p.Records(domain, defaultSubnet, withheld)
	changed := !slices.Equal(records, r.announced)
	r.announced = records
	return records, changed
}

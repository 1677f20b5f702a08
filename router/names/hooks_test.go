package names

import (
	"net/netip"

	"weft/dev/fakecore"
	"weft/dns"
	"weft/peer"
	"weft/router/payload"
)

// withIdleHooks sets the callbacks of the router's other features to ones that have no effect.
func withIdleHooks(o Options) Options {
	o.Silent = func(peer.ID) bool { return false }
	o.State = new(fakecore.State)
	o.Refused = func(peer.ID) []netip.Prefix { return nil }
	o.Superseded = func(peer.ID) []string { return nil }
	o.SetMulticastMembers = func(map[peer.ID][]payload.Membership) {}
	o.OtherEntries = func() int { return 0 }
	o.ExtendTable = func(t *dns.Table) *dns.Table { return t }
	return o
}

// newTestZone returns a zone with the callbacks of withIdleHooks.
func newTestZone(domain string, server netip.Addr, nearest bool) *zone {
	z, o := newZone(domain, server, nearest), withIdleHooks(Options{})
	z.isSilent, z.publishMemberships, z.isRemoved = o.Silent, o.SetMulticastMembers, o.State.IsTakenOver
	z.refusedSubnets, z.superseded = o.Refused, o.Superseded
	return z
}

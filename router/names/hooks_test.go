package names

import (
	"net/netip"

	"weft/dns"
	"weft/mesh"
	"weft/peer"
	"weft/router/payload"
)

// withIdleHooks sets the callbacks of the router's other features to ones that have no effect.
func withIdleHooks(o Options) Options {
	o.Silent = func(peer.ID) bool { return false }
	o.Removed = func(mesh.Host) bool { return false }
	o.Refused = func(peer.ID) []netip.Prefix { return nil }
	o.Superseded = func(peer.ID) []string { return nil }
	o.SetMulticastMembers = func(map[peer.ID][]payload.Membership) {}
	o.OtherEntries = func() int { return 0 }
	o.Urgent = func() bool { return false }
	o.ExtendTable = func(t *dns.Table) *dns.Table { return t }
	return o
}

// newTestZone returns a zone with the callbacks of withIdleHooks.
func newTestZone(domain string, server netip.Addr, nearest bool) *zone {
	z, o := newZone(domain, server, nearest), withIdleHooks(Options{})
	z.isSilent, z.publishMemberships, z.isRemoved = o.Silent, o.SetMulticastMembers, o.Removed
	z.refusedSubnets, z.superseded = o.Refused, o.Superseded
	return z
}

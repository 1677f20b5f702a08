package host

import "net/netip"

// This file keeps what earlier releases exported and the router no longer uses.

// ForgetFlows is [Host.EndFlows] without resets.
//
// Deprecated: Use [Host.EndFlows].
func (h *Host) ForgetFlows(stale func(virtual, backend netip.Addr) bool) error {
	return h.EndFlows(stale, func(_, _ netip.Addr) bool { return false })
}

// Package ipnet converts prefixes for libraries that use the older types of package net.
package ipnet

import (
	"net"
	"net/netip"
)

// From returns the address and the mask of p. The address keeps its host bits.
func From(p netip.Prefix) *net.IPNet {
	return &net.IPNet{IP: p.Addr().AsSlice(), Mask: net.CIDRMask(p.Bits(), p.Addr().BitLen())}
}

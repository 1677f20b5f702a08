// Package dualstack maps a mesh's IPv4 addresses to IPv6 and back. A workload's IPv6 address is the mesh's private /96
// followed by its IPv4 address, so IPv6 needs no allocator and no state.
//
// Every host derives the /96 by itself, so the derivation must never change.
package dualstack

import "net/netip"

// Bits is the length of a mesh's IPv6 prefix.
const Bits = 96

// MinMTU is the smallest MTU of a link that carries IPv6, in bytes (RFC 8200 section 5).
const MinMTU = 1280

// Range is the /96 of a mesh. The zero Range means no IPv6.
type Range struct{ prefixBytes [Bits / 8]byte }

// ForMesh returns the range of the mesh with the given secret.MeshID.Control. It is a ULA (RFC 4193) whose global ID is
// the complement of that of the control addresses, so it is always outside their /48, which the firewall trusts.
func ForMesh(control [5]byte) Range {
	r := Range{[Bits / 8]byte{0xfd}}
	for i, b := range control {
		r.prefixBytes[1+i] = ^b
	}
	return r
}

// RangeOf returns the range of an address that Range.Addr has returned.
func RangeOf(a netip.Addr) Range {
	b := a.As16()
	return Range{[Bits / 8]byte(b[:])}
}

// IsValid reports whether r is not the zero Range.
func (r Range) IsValid() bool { return r != Range{} }

// Prefix returns the /96.
func (r Range) Prefix() netip.Prefix { return r.Subnet(netip.PrefixFrom(netip.IPv4Unspecified(), 0)) }

// Addr returns the IPv6 address for an IPv4 address. It returns the zero Addr if r is zero or a is not IPv4.
func (r Range) Addr(a netip.Addr) netip.Addr {
	if !r.IsValid() || !a.Is4() {
		return netip.Addr{}
	}
	b := a.As16()
	copy(b[:], r.prefixBytes[:])
	return netip.AddrFrom16(b)
}

// Subnet is like Addr for a prefix, whose length grows by 96. It keeps the host bits.
func (r Range) Subnet(p netip.Prefix) netip.Prefix {
	return netip.PrefixFrom(r.Addr(p.Addr()), Bits+p.Bits())
}

// Subnets applies Subnet to the IPv4 prefixes in ps, and omits the others. It returns nil if r is zero.
func (r Range) Subnets(ps []netip.Prefix) (out []netip.Prefix) {
	for _, p := range ps {
		if mapped := r.Subnet(p); mapped.IsValid() {
			out = append(out, mapped)
		}
	}
	return out
}

// IPv4 is the inverse of Addr. It returns a unchanged, and false, if a is not in the range.
func (r Range) IPv4(a netip.Addr) (netip.Addr, bool) {
	if !r.IsValid() || RangeOf(a) != r {
		return a, false
	}
	b := a.As16()
	return netip.AddrFrom4([4]byte(b[Bits/8:])), true
}

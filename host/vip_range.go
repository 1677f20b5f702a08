package host

import "net/netip"

// VirtualRange holds all virtual IPs. It is part of the reserved 240.0.0.0/4, which no container may use. The
// client's host translates these addresses, so they never enter a tunnel.
var VirtualRange = netip.MustParsePrefix("250.0.0.0/8")

// VirtualSubnet returns the part of [VirtualRange] that has the virtual IPs of an IPv4 subnet: the same prefix with
// another first byte. A container routes it from its address in that subnet, which a replica there will accept.
func VirtualSubnet(subnet netip.Prefix) netip.Prefix {
	a := subnet.Masked().Addr().As4()
	a[0] = VirtualRange.Addr().As4()[0]
	return netip.PrefixFrom(netip.AddrFrom4(a), max(subnet.Bits(), VirtualRange.Bits()))
}

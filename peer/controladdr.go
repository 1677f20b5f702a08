package peer

import "net/netip"

// ControlAddr returns a host's address inside the mesh: a ULA (RFC 4193) that consists of fd, 40 bits of mesh ID
// and 80 bits of peer ID.
func ControlAddr(mesh [5]byte, id ID) netip.Addr {
	a := [16]byte{0: 0xfd}
	copy(a[1:6], mesh[:])
	copy(a[6:], id[:])
	return netip.AddrFrom16(a)
}

// ControlPrefix is the /48 of all control addresses of a mesh.
func ControlPrefix(mesh [5]byte) netip.Prefix {
	return netip.PrefixFrom(ControlAddr(mesh, ID{}), 48)
}

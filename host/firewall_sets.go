package host

import (
	"encoding/binary"
	"net/netip"
	"slices"

	"github.com/google/nftables"

	"weft/host/internal/nft"
	"weft/internal/prefixes"
)

// localSet holds (address, subnet) for each local container. It filters both directions: the container's address
// must match exactly, and the other end must be in the subnet.
func (c *Config) localSet() nft.Set {
	s := nft.NewSet(setLocal, true, nftables.TypeIPAddr, nftables.TypeIPAddr)
	for a, p := range c.localSubnets() {
		s.Put(pairElement(a, p))
	}
	return s
}

// stoppedSet holds (address, source) for Config.Stopped. Each address is also paired with itself, which shows that it
// is stopped.
func (c *Config) stoppedSet() nft.Set {
	s := nft.NewSet(setStopped, true, nftables.TypeIPAddr, nftables.TypeIPAddr)
	for a, sources := range c.Stopped {
		for _, p := range prefixes.Outermost(append([]netip.Prefix{prefixes.Host(a)}, sources...)) {
			s.Put(pairElement(a, p))
		}
	}
	return s
}

// pairElement returns the set element that pairs an address with all addresses of a prefix.
func pairElement(a netip.Addr, p netip.Prefix) nftables.SetElement {
	first, last := bounds(p)
	return nftables.SetElement{Key: slices.Concat(a.AsSlice(), first), KeyEnd: slices.Concat(a.AsSlice(), last)}
}

// localSubnets returns the subnet of each local container's address. If an address occurs twice, the wider subnet
// counts, because the kernel refuses overlapping intervals.
func (c *Config) localSubnets() map[netip.Addr]netip.Prefix {
	widest := map[netip.Addr]netip.Prefix{}
	for _, l := range c.Containers {
		for _, a := range l.Addrs {
			if w, ok := widest[a.Addr()]; !ok || a.Bits() < w.Bits() {
				widest[a.Addr()] = a
			}
		}
	}
	return widest
}

// prefixSet returns an interval set with the prefixes. It omits nested ones, because intervals must not overlap.
func prefixSet(name string, ps []netip.Prefix) nft.Set {
	s := nft.NewSet(name, true, nftables.TypeIPAddr)
	for _, p := range prefixes.Outermost(ps) {
		first, last := bounds(p)
		// Validation keeps prefixes below 240.0.0.0, so the next address exists.
		next := addrOf(last).Next()
		s.Put(nftables.SetElement{Key: first}, nftables.SetElement{Key: next.AsSlice(), IntervalEnd: true})
	}
	return s
}

// senderSet holds the source MAC and addresses that each port may use.
func (c *Config) senderSet() nft.Set {
	s := nft.NewSet(setSenders, false, nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeIPAddr)
	for _, l := range c.Containers {
		for _, a := range l.Addrs {
			s.Put(nftables.SetElement{Key: slices.Concat(nft.IfName(l.Veth), l.mac(), []byte{0, 0},
				a.Addr().AsSlice())})
		}
	}
	return s
}

// subnetMap has the mark of each container's subnet, by its address.
func (c *Config) subnetMap() nft.Set {
	s := nft.NewSet(mapSubnets, false, nftables.TypeIPAddr)
	s.Data = nftables.TypeMark
	for a, p := range c.localSubnets() {
		if !p.IsSingleIP() {
			s.Put(nftables.SetElement{Key: a.AsSlice(), Val: subnetMark(p)})
		}
	}
	return s
}

// portNetSet pairs each port with the marks of its container's subnets, for delivering multicast. A range of addresses
// would not do, because it would include the subnets that are nested in it.
func (c *Config) portNetSet() nft.Set {
	s := nft.NewSet(setPortNet, false, nftables.TypeIFName, nftables.TypeMark)
	for _, l := range c.Containers {
		for _, a := range l.Addrs {
			if !a.IsSingleIP() && !l.UnicastOnly {
				s.Put(nftables.SetElement{Key: slices.Concat(nft.IfName(l.Veth), subnetMark(a))})
			}
		}
	}
	return s
}

// subnetMark returns a packet mark that is unique to a subnet: the first address of its upper half, which also encodes
// the prefix length. A /32 has none, and no multicast receivers either.
func subnetMark(subnet netip.Prefix) []byte {
	first := binary.BigEndian.Uint32(subnet.Masked().Addr().AsSlice())
	return binary.NativeEndian.AppendUint32(nil, first|1<<31>>subnet.Bits())
}

// bounds returns the first and the last address of an IPv4 prefix.
func bounds(p netip.Prefix) (first, last []byte) {
	return p.Masked().Addr().AsSlice(), prefixes.Last(p).AsSlice()
}

func addrOf(b []byte) netip.Addr {
	a, _ := netip.AddrFromSlice(b)
	return a
}

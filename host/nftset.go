package host

import (
	"encoding/binary"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"github.com/google/nftables"
	"github.com/google/nftables/binaryutil"
)

// set is a wanted nftables set.
type set struct {
	name     string
	interval bool
	types    []nftables.SetDatatype // more than one: a concatenation
	data     nftables.SetDatatype   // of a map
	elements map[string]element     // by keyOf
	// packed lists the fields of a key that is declared as a single value of their total size.
	packed []nftables.SetDatatype
	// dynamic marks a set that rules fill. Its elements are neither read nor reconciled, and the kernel limits them
	// to size, or to 65,535 if that is 0.
	dynamic bool
	size    uint32
	timeout time.Duration // after which an element that no rule has updated expires; 0: never
}

// element is one element, as the kernel has it: an interval of a single field is two there.
type element []nftables.SetElement

// keyOf is the same for elements of one set that are the same.
func keyOf(e element) string {
	b := make([]byte, 0, 64)
	for _, part := range e {
		b = append(append(append(b, part.Key...), part.KeyEnd...), part.Val...)
		b = append(b, byte(boolInt(part.IntervalEnd)))
	}
	return string(b)
}

func newSet(name string, interval bool, types ...nftables.SetDatatype) set {
	return set{name: name, interval: interval, types: types, elements: map[string]element{}}
}

func (s set) put(e ...nftables.SetElement) { s.elements[keyOf(e)] = e }

func (s set) kernel(t *nftables.Table) *nftables.Set {
	k := &nftables.Set{
		Table:         t,
		Name:          s.name,
		KeyType:       s.types[0],
		Interval:      s.interval,
		Concatenation: len(s.types) > 1,
		Dynamic:       s.dynamic,
		Size:          s.size,
		HasTimeout:    s.timeout > 0,
		Timeout:       s.timeout,
	}
	if k.Concatenation {
		k.KeyType = nftables.MustConcatSetType(s.types...)
	}
	if k.KeyType.Name == nftables.TypeIFName.Name { // otherwise nft(8) lists the names as empty
		k.KeyByteOrder = binaryutil.NativeEndian
	}
	if s.data.Bytes > 0 {
		k.IsMap, k.DataType = true, s.data
	}
	return k
}

// lastSetID numbers new sets. The library's own counter is not safe for concurrent use.
var lastSetID atomic.Uint32

// addSet adds the creation of an empty set to the connection's batch.
func addSet(conn *nftables.Conn, s *nftables.Set) error {
	s.ID = lastSetID.Add(1)
	return conn.AddSet(s, nil)
}

// localSet holds (address, subnet) for each local container. It filters both directions: the container's address
// must match exactly, and the other end must be in the subnet.
func (c *Config) localSet() set {
	s := newSet(setLocal, true, nftables.TypeIPAddr, nftables.TypeIPAddr)
	for a, p := range c.subnets() {
		first, last := bounds(p)
		s.put(nftables.SetElement{Key: slices.Concat(a.AsSlice(), first), KeyEnd: slices.Concat(a.AsSlice(), last)})
	}
	return s
}

// subnets are those of the containers' addresses. The kernel refuses overlapping intervals, so of an
// address that is there twice the wider subnet counts.
func (c *Config) subnets() map[netip.Addr]netip.Prefix {
	widest := map[netip.Addr]netip.Prefix{}
	for _, l := range c.Local {
		for _, a := range l.Addrs {
			if w, ok := widest[a.Addr()]; !ok || a.Bits() < w.Bits() {
				widest[a.Addr()] = a
			}
		}
	}
	return widest
}

// prefixSet holds prefixes.
func prefixSet(name string, ps []netip.Prefix) set {
	s := newSet(name, true, nftables.TypeIPAddr)
	for _, p := range merged(ps) {
		first, last := bounds(p)
		next := addrOf(last).Next() // below 240.0.0.0 by validation, so it exists
		s.put(nftables.SetElement{Key: first}, nftables.SetElement{Key: next.AsSlice(), IntervalEnd: true})
	}
	return s
}

// addrSet holds single IPv4 addresses.
func addrSet(name string, addrs []netip.Addr) set {
	s := newSet(name, false, nftables.TypeIPAddr)
	for _, a := range addrs {
		s.put(nftables.SetElement{Key: a.AsSlice()})
	}
	return s
}

// senderSet holds the source MAC and addresses that each port may use.
func (c *Config) senderSet() set {
	s := newSet(setSenders, false, nftables.TypeIFName, nftables.TypeEtherAddr, nftables.TypeIPAddr)
	for _, l := range c.Local {
		for _, a := range l.Addrs {
			s.put(nftables.SetElement{Key: slices.Concat(ifname(l.Veth), l.mac(), []byte{0, 0}, a.Addr().AsSlice())})
		}
	}
	return s
}

// subnetMap has the mark of each container's subnet, by its address.
func (c *Config) subnetMap() set {
	s := newSet(mapSubnets, false, nftables.TypeIPAddr)
	s.data = nftables.TypeMark
	for a, p := range c.subnets() {
		if !p.IsSingleIP() {
			s.put(nftables.SetElement{Key: a.AsSlice(), Val: markOf(p)})
		}
	}
	return s
}

// portNetSet holds the marks of the subnets of each port's container. A range of addresses would have
// the narrower subnets in it, too.
func (c *Config) portNetSet() set {
	s := newSet(setPortNet, false, nftables.TypeIFName, nftables.TypeMark)
	for _, l := range c.Local {
		for _, a := range l.Addrs {
			if !a.IsSingleIP() && !l.UnicastOnly {
				s.put(nftables.SetElement{Key: slices.Concat(ifname(l.Veth), markOf(a))})
			}
		}
	}
	return s
}

// markOf returns a unique mark for a subnet: the first address of its upper half. A /32 has none, and no multicast
// receivers either.
func markOf(subnet netip.Prefix) []byte {
	first := binary.BigEndian.Uint32(subnet.Masked().Addr().AsSlice())
	return binary.NativeEndian.AppendUint32(nil, first|1<<31>>subnet.Bits())
}

// bounds are the first and the last address of an IPv4 prefix.
func bounds(p netip.Prefix) (first, last []byte) {
	first, last = p.Masked().Addr().AsSlice(), p.Masked().Addr().AsSlice()
	for bit := p.Bits(); bit < 32; bit++ {
		last[bit/8] |= 0x80 >> (bit % 8)
	}
	return first, last
}

func addrOf(b []byte) netip.Addr {
	a, _ := netip.AddrFromSlice(b)
	return a
}

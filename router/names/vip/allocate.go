package vip

import (
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"net/netip"
	"slices"
	"strings"
	"time"

	"weft/api"
	"weft/host"
	"weft/internal/prefixes"
	"weft/internal/stringers"
	"weft/router/statefile/statedb"
)

const (
	// bucket holds a lease as JSON under its address.
	bucket = "virtualips"
	// maxLeases limits the stored addresses, and thus the services of a host.
	maxLeases = 16384
	// maxIdle is the number of leases without replicas from which each new service evicts one. So services that come
	// and go leave a bounded number behind, but an outage alone costs no service its address.
	maxIdle = 256
)

// key identifies a service.
type key struct {
	Name   string       `json:"Name"` // fully qualified
	Subnet netip.Prefix `json:"Subnet"`
}

func (k key) compare(o key) int {
	return cmp.Or(strings.Compare(k.Name, o.Name), k.Subnet.Compare(o.Subnet))
}

// lease is the address of a service. It outlives the replicas, because clients may remember it indefinitely.
type lease struct {
	key
	Addr netip.Addr `json:"Addr"`
	Used time.Time  `json:"Used"` // when it was assigned, or last lost all its replicas
}

func (l lease) compare(o lease) int { return l.Addr.Compare(o.Addr) }

// loadLeases returns the stored leases, sorted by address.
func loadLeases(file statedb.Store) ([]lease, error) {
	stored, err := statedb.LoadJSON[lease](file, bucket, func(addr string, err error) error {
		return fmt.Errorf("%s: %w", addr, err)
	})
	if err != nil {
		return nil, fmt.Errorf("load virtual IPs: %w", err)
	}
	return slices.SortedFunc(maps.Values(stored), lease.compare), nil
}

// storeLeases writes the changes of a plan atomically.
func storeLeases(file statedb.Store, p plan) error {
	if len(p.put)+len(p.del) == 0 {
		return nil
	}

	put := map[string][]byte{}
	for _, l := range p.put {
		put[l.Addr.String()], _ = json.Marshal(l) // it has only types that cannot fail
	}

	if err := file.Apply(bucket, put, stringers.Strings(p.del)); err != nil {
		return &api.Error{
			Msg:      "cannot store its address",
			Err:      err,
			HintText: "check the disk of weft's state directory",
		}
	}
	return nil
}

// allocator finds addresses for the new services of one plan.
type allocator struct {
	leaseLimit int
	inUse      []netip.Prefix
	leaseAt    map[netip.Addr]lease
	// by subnet: the offset in its mirror at which the last scan has stopped
	firstUntried map[netip.Prefix]uint32
	idleLeases   []lease // those without replicas, oldest first
}

// newAllocator indexes the stored leases. live has the services that have replicas, and the leases of all others are
// idle.
func newAllocator(in inputs, live map[key]service) *allocator {
	s := &allocator{
		leaseLimit:   in.leaseLimit,
		inUse:        in.inUse,
		leaseAt:      map[netip.Addr]lease{},
		firstUntried: map[netip.Prefix]uint32{},
	}
	emptied := map[key]bool{}
	for _, k := range in.emptied {
		emptied[k] = true
	}

	for _, l := range in.leases {
		// A lease is idle from the moment its service loses its last replica.
		if emptied[l.key] {
			l.Used = in.now
		}
		s.leaseAt[l.Addr] = l
		if _, ok := live[l.key]; !ok {
			s.idleLeases = append(s.idleLeases, l)
		}
	}

	slices.SortStableFunc(s.idleLeases, func(a, b lease) int { return a.Used.Compare(b.Used) })
	return s
}

// firstBlock is the number of addresses at the start of a mirror from which a name's hash selects. Most hosts thus
// choose the same address, and a large subnet leaves its other parts to networks that may be created inside it.
const firstBlock = 256

// allocate returns a virtual IP for a service, from the mirror of its subnet, which is the same prefix within
// host.VirtualRange. If there is no room, or too many leases have no replicas, it evicts the lease that has been idle
// the longest. The caller records the new lease.
func (al *allocator) allocate(k key) (netip.Addr, error) {
	mirror := host.VirtualSubnet(k.Subnet)
	// A container that is also in a more specific subnet routes that subnet's mirror from its other address, which the
	// replicas would not accept. So such nested mirrors are avoided.
	var nestedMirrors []netip.Prefix
	for _, p := range al.inUse {
		if m := host.VirtualSubnet(p); m.Bits() > mirror.Bits() && m.Overlaps(mirror) {
			nestedMirrors = append(nestedMirrors, m)
		}
	}
	usable := func(a netip.Addr) bool {
		return !prefixes.AnyContains(nestedMirrors, a)
	}

	addr, ok := al.findFree(k, mirror, usable)
	switch {
	case ok && len(al.leaseAt) < al.leaseLimit && len(al.idleLeases) < maxIdle:
		return addr, nil
	case ok:
		// The address is free, but the host has too many leases, or too many idle ones, so the oldest idle lease of any
		// subnet must make room.
		if !al.evictIdle(func(netip.Addr) bool { return true }).IsValid() {
			return netip.Addr{}, &api.Error{
				Msg:      fmt.Sprintf("this host has reached its limit of %d virtual IPs", al.leaseLimit),
				HintText: "remove the label weft.balance from services that do not need it",
			}
		}
		return addr, nil
	}

	// The mirror is full, so take over the address of an idle lease in it.
	if addr := al.evictIdle(func(a netip.Addr) bool { return mirror.Contains(a) && usable(a) }); addr.IsValid() {
		return addr, nil
	}
	return netip.Addr{}, &api.Error{
		Msg:      fmt.Sprintf("all virtual IPs of subnet %v are in use", k.Subnet),
		HintText: "use a larger subnet, or fewer names in the label weft.balance",
	}
}

// findFree returns an unused address of a subnet's mirror for which usable holds: the one that the name's hash selects,
// or else the next in an ascending scan.
func (al *allocator) findFree(k key, mirror netip.Prefix, usable func(netip.Addr) bool) (netip.Addr, bool) {
	first := binary.BigEndian.Uint32(mirror.Addr().AsSlice())
	size := uint32(1) << (32 - mirror.Bits())
	candidate := func(i uint32) (netip.Addr, bool) {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], first+i)
		a := netip.AddrFrom4(b)
		// Some programs reject addresses that look like those of a network or its broadcast.
		return a, b[3] != 0 && b[3] != 255 && !al.leaseAt[a].Addr.IsValid() && usable(a)
	}

	// With the hash, a service tends to get the same address on every host.
	if a, ok := candidate(crc32.ChecksumIEEE([]byte(k.Name)) % min(size, firstBlock)); ok {
		return a, true
	}

	// Continue where the last scan of this subnet has stopped, so that many new services do not take quadratic time.
	i := al.firstUntried[k.Subnet]
	defer func() { al.firstUntried[k.Subnet] = i }()
	for ; i < size; i++ {
		if a, ok := candidate(i); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// evictIdle removes the lease with a suitable address that has been idle the longest. It returns that address, if any.
func (al *allocator) evictIdle(suitable func(netip.Addr) bool) netip.Addr {
	i := slices.IndexFunc(al.idleLeases, func(l lease) bool { return suitable(l.Addr) })
	if i < 0 {
		return netip.Addr{}
	}

	addr := al.idleLeases[i].Addr
	al.idleLeases = slices.Delete(al.idleLeases, i, i+1)
	delete(al.leaseAt, addr)
	return addr
}

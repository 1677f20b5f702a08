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
)

// Store is the state file.
type Store interface {
	Load(bucket string) (map[string][]byte, error)
	Apply(bucket string, put map[string][]byte, del []string) error
}

const (
	// bucket holds a lease as JSON under its address.
	bucket = "virtualips"
	// maxLeases limits the stored addresses, and thus the services of a host.
	maxLeases = 16384
)

// key identifies a service.
type key struct {
	Name   string // fully qualified
	Subnet netip.Prefix
}

func (k key) compare(o key) int {
	return cmp.Or(strings.Compare(k.Name, o.Name), k.Subnet.Compare(o.Subnet))
}

// lease is the address of a service. It outlives the replicas, because clients may remember it indefinitely.
type lease struct {
	key
	Addr netip.Addr
	Used time.Time // when it was assigned, or last lost all its replicas
}

// addresses holds the leases. Those in memory are also on disk.
type addresses struct {
	file   Store
	limit  int
	of     map[key]*lease
	at     map[netip.Addr]*lease
	sorted []*lease // by address
}

func loadAddresses(file Store) (*addresses, error) {
	stored, err := file.Load(bucket)
	if err != nil {
		return nil, fmt.Errorf("load virtual IPs: %w", err)
	}
	as := &addresses{file: file, limit: maxLeases, of: map[key]*lease{}, at: map[netip.Addr]*lease{}}
	for name, value := range stored {
		l := new(lease)
		if err := json.Unmarshal(value, l); err != nil {
			return nil, fmt.Errorf("load virtual IP %s: %w", name, err)
		}
		as.add(l)
	}
	as.sort()
	return as, nil
}

func (as *addresses) add(l *lease) { as.of[l.key], as.at[l.Addr] = l, l }

func (as *addresses) remove(l *lease) {
	delete(as.of, l.key)
	delete(as.at, l.Addr)
}

func (as *addresses) sort() {
	as.sorted = slices.SortedFunc(maps.Values(as.at), func(a, b *lease) int { return a.Addr.Compare(b.Addr) })
}

// change assigns addresses to the services in came that have none, and notes that those in went have lost their
// replicas, in one write. It returns the services that remain without an address.
func (as *addresses) change(
	came, went []key, isLive func(key) bool, inUse []netip.Prefix, now time.Time,
) (failed map[key]error) {
	failed = map[key]error{}
	put := map[string][]byte{}
	store := func(l *lease) {
		l.Used = now
		put[l.Addr.String()], _ = json.Marshal(l) // it has only types that cannot fail
	}
	for _, k := range went {
		if l := as.of[k]; l != nil {
			store(l)
		}
	}
	s := search{addresses: as, isLive: isLive, inUse: inUse, tried: map[netip.Prefix]uint32{}}
	var added []*lease
	slices.SortFunc(came, key.compare)
	for _, k := range came {
		if as.of[k] != nil {
			continue
		}
		addr, err := s.find(k)
		if err != nil {
			failed[k] = err
			continue
		}
		l := &lease{key: k, Addr: addr}
		as.add(l)
		store(l)
		added = append(added, l)
	}
	if len(put) > 0 {
		for _, k := range s.commit(put, added) {
			failed[k] = s.err
		}
	}
	if len(added) > 0 {
		as.sort()
	}
	return failed
}

// search is the state of one change.
type search struct {
	*addresses
	isLive  func(key) bool
	inUse   []netip.Prefix
	tried   map[netip.Prefix]uint32 // by subnet: so many of the lowest addresses are taken
	idle    []*lease                // oldest first; nil until needed
	evicted []*lease
	err     error // of commit
}

// commit writes the change. If that fails, it undoes the change and returns the services that lose their address.
func (s *search) commit(put map[string][]byte, added []*lease) (lost []key) {
	var del []string
	for _, l := range s.evicted {
		if s.at[l.Addr] == nil {
			delete(put, l.Addr.String())
			del = append(del, l.Addr.String())
		}
	}
	err := s.file.Apply(bucket, put, del)
	if err == nil {
		return nil
	}
	s.err = &api.Error{Msg: "cannot store its address", Err: err, Tip: "check the disk of weft's state directory"}
	for _, l := range added {
		s.remove(l)
		lost = append(lost, l.key)
	}
	for _, l := range s.evicted {
		s.add(l)
	}
	return lost
}

// firstBlock is the number of addresses at the start of a mirror from which a name's hash selects. Most hosts thus
// choose the same address, and a large subnet leaves its other parts to networks that may be created inside it.
const firstBlock = 256

// find returns an address for a service. If there is no room, it evicts the lease that has been idle the longest.
func (s *search) find(k key) (netip.Addr, error) {
	mirror := host.Mirror(k.Subnet)
	// A container that is also in a more specific subnet routes that mirror from its other address.
	var shadows []netip.Prefix
	for _, p := range s.inUse {
		if m := host.Mirror(p); m.Bits() > mirror.Bits() && m.Overlaps(mirror) {
			shadows = append(shadows, m)
		}
	}
	visible := func(a netip.Addr) bool {
		return !slices.ContainsFunc(shadows, func(p netip.Prefix) bool { return p.Contains(a) })
	}
	addr, ok := s.free(k, mirror, visible)
	switch {
	case ok && len(s.at) < s.limit:
		return addr, nil
	case ok:
		if s.evict(func(*lease) bool { return true }) == nil {
			return netip.Addr{}, &api.Error{
				Msg: fmt.Sprintf("this host has reached its limit of %d virtual IPs", s.limit),
				Tip: "remove the label weft.balance from services that do not need it",
			}
		}
		return addr, nil
	}
	if l := s.evict(func(l *lease) bool { return mirror.Contains(l.Addr) && visible(l.Addr) }); l != nil {
		return l.Addr, nil
	}
	return netip.Addr{}, &api.Error{
		Msg: fmt.Sprintf("all virtual IPs of subnet %v are in use", k.Subnet),
		Tip: "use a larger subnet, or fewer names in the label weft.balance",
	}
}

// free returns an unused address of a mirror: the one that the name selects, or else the lowest.
func (s *search) free(k key, mirror netip.Prefix, visible func(netip.Addr) bool) (netip.Addr, bool) {
	first, size := binary.BigEndian.Uint32(mirror.Addr().AsSlice()), uint32(1)<<(32-mirror.Bits())
	at := func(i uint32) (netip.Addr, bool) {
		var b [4]byte
		binary.BigEndian.PutUint32(b[:], first+i)
		a := netip.AddrFrom4(b)
		// Some programs reject addresses that look like those of a network or its broadcast.
		return a, b[3] != 0 && b[3] != 255 && s.at[a] == nil && visible(a)
	}
	if a, ok := at(crc32.ChecksumIEEE([]byte(k.Name)) % min(size, firstBlock)); ok {
		return a, true
	}
	i := s.tried[k.Subnet]
	defer func() { s.tried[k.Subnet] = i }()
	for ; i < size; i++ {
		if a, ok := at(i); ok {
			return a, true
		}
	}
	return netip.Addr{}, false
}

// evict removes and returns the suitable lease that has been idle the longest, or nil.
func (s *search) evict(suitable func(*lease) bool) *lease {
	if s.idle == nil {
		s.idle = slices.DeleteFunc(append([]*lease{}, s.sorted...), func(l *lease) bool { return s.isLive(l.key) })
		slices.SortStableFunc(s.idle, func(a, b *lease) int { return a.Used.Compare(b.Used) })
	}
	i := slices.IndexFunc(s.idle, suitable)
	if i < 0 {
		return nil
	}
	l := s.idle[i]
	s.idle, s.evicted = slices.Delete(s.idle, i, i+1), append(s.evicted, l)
	s.remove(l)
	return l
}

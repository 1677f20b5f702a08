package ipam

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/prefixes"
)

// Hold is how long a released address of the range is withheld from other containers, because DNS caches,
// conntrack and open connections may still refer to its last container. Holds do not survive a router restart:
// persisting them would cost a disk write per release.
const Hold = 30 * time.Second

// Free releases a container's address, and reports false if the container does not have it. Until now+Hold, the
// address is available only to that container, as a static IP, or through HoldFor.
func (al *Allocator) Free(now time.Time, container string, addr netip.Addr) (Allocation, bool) {
	i, found := al.findEntry(addr)
	if !found || al.entries[i].Container != container || !al.entries[i].heldUntil.IsZero() {
		return Allocation{}, false
	}

	a := al.entries[i].Allocation
	if al.wholeRange.Contains(addr) {
		al.entries[i].heldUntil = now.Add(Hold)
	} else {
		// An address outside the range is never allocated dynamically, so it needs no hold.
		al.entries = slices.Delete(al.entries, i, i+1)
	}
	return a, true
}

// HoldFor puts an address on hold for a container, so that Allocate prefers it in subnet. That replaces the hold for
// another container. It reports false if the address is in use, or is not one that Allocate could choose.
func (al *Allocator) HoldFor(now time.Time, container string, addr netip.Addr, subnet netip.Prefix) bool {
	i, taken := al.findEntry(addr)
	inUse := taken && al.entries[i].heldUntil.IsZero()
	blocks := availableBlocks(al.usableBlocks, subnet, al.InUse())
	if inUse || isReservedAddr(addr, subnet) || !prefixes.AnyContains(blocks, addr) {
		return false
	}

	alloc := Allocation{Container: container, Addr: netip.PrefixFrom(addr, subnet.Bits())}
	al.putEntry(entry{Allocation: alloc, heldUntil: now.Add(Hold)})
	return true
}

// Move atomically transfers an address between containers, and reports false if from does not have it.
func (al *Allocator) Move(addr netip.Addr, from, to string) bool {
	i, found := al.findEntry(addr)
	if !found || al.entries[i].Container != from || !al.entries[i].heldUntil.IsZero() || to == "" {
		return false
	}
	al.entries[i].Container = to
	return true
}

// FreeAll releases all addresses of a container and returns them, sorted.
func (al *Allocator) FreeAll(now time.Time, container string) []Allocation {
	had := al.Lookup(container)
	for _, a := range had {
		al.Free(now, container, a.Addr.Addr())
	}
	return had
}

// Expire removes the holds that have expired.
func (al *Allocator) Expire(now time.Time) {
	al.entries = slices.DeleteFunc(al.entries,
		func(e entry) bool { return !e.heldUntil.IsZero() && !e.heldUntil.After(now) })
}

// KeepHolds copies the holds of the allocator that this one replaces, except for addresses that are now allocated.
func (al *Allocator) KeepHolds(old *Allocator) {
	for _, e := range old.entries {
		i, taken := al.findEntry(e.Addr.Addr())
		if !e.heldUntil.IsZero() && !taken {
			al.entries = slices.Insert(al.entries, i, e)
		}
	}
}

// HasFree reports whether this host has an address in a subnet that is neither allocated nor on hold.
func (al *Allocator) HasFree(subnet netip.Prefix) bool {
	_, ok := al.lowestFree(subnet)
	return ok
}

// NextRelease returns the held address that first becomes available in a subnet, and when.
func (al *Allocator) NextRelease(subnet netip.Prefix) (addr netip.Addr, at time.Time, ok bool) {
	blocks := availableBlocks(al.usableBlocks, subnet, al.InUse())
	for _, e := range al.entries {
		a := e.Addr.Addr()
		if e.heldUntil.IsZero() || isReservedAddr(a, subnet) || !prefixes.AnyContains(blocks, a) {
			continue
		}
		if !ok || e.heldUntil.Before(at) {
			addr, at, ok = a, e.heldUntil, true
		}
	}
	return addr, at, ok
}

package ipam

import (
	"fmt"
	"net/netip"
)

// Claim assigns a container a static IP in the subnet addr.Masked(). An address in the range must belong to this
// host; otherwise the error is ErrNotReady, or a *NotOwnedError that names the owner. Any host may claim an
// address outside the range: the caller must announce it, exclude the hosts' own addresses, and resolve duplicate
// claims. Another container's address is rejected with *InUseError, but one that is only on hold can be claimed.
// Claim is idempotent; isNew is also true if the container had the address with a different prefix length.
func (al *Allocator) Claim(container string, addr netip.Prefix) (alloc Allocation, isNew bool, err error) {
	i, taken := al.findEntry(addr.Addr())
	if err := al.checkClaimable(container, addr, i, taken); err != nil {
		return Allocation{}, false, fmt.Errorf("claim address %v: %w", addr, err)
	}

	if taken && al.entries[i].heldUntil.IsZero() && al.entries[i].Addr == addr {
		return al.entries[i].Allocation, false, nil
	}

	alloc = Allocation{Container: container, Addr: addr, Claimed: true}
	al.putEntry(entry{Allocation: alloc})
	return alloc, true, nil
}

// checkClaimable returns why a container cannot have addr as its static IP, or nil. If hasEntry is set,
// al.entries[index] is the allocator's record of that address.
//
// A released address is on hold for its last container for a while. A hold does not stop a claim, even by another
// container.
func (al *Allocator) checkClaimable(container string, addr netip.Prefix, index int, hasEntry bool) error {
	if container == "" {
		return errNoContainer
	}
	if err := checkStaticIP(addr); err != nil {
		return err
	}

	// An address in use can be claimed again only by its own container, and only while this host still owns it.
	if hasEntry && al.entries[index].heldUntil.IsZero() {
		if by := al.entries[index].Container; by != container {
			return &InUseError{addr.Addr(), by}
		}
		if al.isLost(al.entries[index]) {
			return &NotOwnedError{addr.Addr(), al.ring.Owner(addr.Addr())}
		}
		// The container already has the address.
		return nil
	}

	// No host owns an address outside the range, so any host may claim it.
	if !al.wholeRange.Contains(addr.Addr()) {
		return nil
	}

	// This host must own the address. It cannot tell while its state may be outdated, or before the range has its first
	// owners.
	if al.suspended {
		return ErrMayBeStale
	}
	if !al.ring.Seeded() {
		return ErrNotReady
	}
	if !al.owns(addr.Addr()) {
		return &NotOwnedError{addr.Addr(), al.ring.Owner(addr.Addr())}
	}
	return nil
}

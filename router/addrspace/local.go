package addrspace

import (
	"net/netip"
	"slices"
	"time"

	"weft/api"
	"weft/ipam"
)

// Restore creates the allocator with the addresses of local containers. It does nothing while the mesh's range is
// unknown.
func (sp *Manager) Restore(current []ipam.Allocation) {
	genesis := sp.mesh.State().Genesis
	if !genesis.Range.IsValid() {
		return
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()

	alloc := ipam.NewAllocator(sp.self(), genesis.Range, sp.DefaultSubnet())
	for _, err := range alloc.Restore(current) {
		sp.opts.Log.Error("cannot restore an address", "err", err)
	}

	// Addresses on hold are not stored, so a replaced allocator is their only record.
	if sp.alloc != nil {
		alloc.KeepHolds(sp.alloc)
	}
	sp.alloc = alloc
	// The new allocator must be suspended if the state may be stale.
	sp.refreshStalenessLocked()
}

// Block stops allocations and grants with the error why, for use while the addresses of local containers are
// uncertain. Block(nil) resumes them.
func (sp *Manager) Block(why error) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	sp.adoptionErr = why
}

// CheckAllocated returns an error if addresses just obtained for a container are no longer valid, because it was
// detached or this host was reset or suspended. After a suspend, only the addresses in had, which the container
// held before, remain valid.
func (sp *Manager) CheckAllocated(key string, obtained []ipam.Allocation, had []netip.Prefix) error {
	sp.mu.Lock()
	defer sp.mu.Unlock()

	blocked := sp.freshness.blocksAllocation(sp.refreshStalenessLocked())
	if sp.resetting || sp.alloc == nil {
		return errResetting
	}

	current := sp.alloc.Lookup(key)
	for _, g := range obtained {
		// The host may have been suspended since the allocation, and its space taken over.
		if blocked && !slices.ContainsFunc(had, func(p netip.Prefix) bool { return p.Addr() == g.Addr.Addr() }) {
			return errUnconfirmed
		}
		if !slices.ContainsFunc(current, func(h ipam.Allocation) bool { return h.Addr.Addr() == g.Addr.Addr() }) {
			return api.Conflict("run the same command again",
				"%v was detached while it was being attached", g.Addr.Addr())
		}
	}
	return nil
}

// UndoAllocate undoes Allocate. had lists the container's previous allocations: an address among them is kept, with its
// previous prefix length.
func (sp *Manager) UndoAllocate(al ipam.Allocation, had []ipam.Allocation) {
	sp.mu.Lock()
	defer sp.mu.Unlock()

	i := slices.IndexFunc(had, func(have ipam.Allocation) bool { return have.Addr.Addr() == al.Addr.Addr() })
	switch {
	case sp.alloc == nil:
	case i < 0:
		// The address was new to the container.
		sp.alloc.Free(time.Now(), al.Container, al.Addr.Addr())
	default: // it may have been claimed with another length
		for _, err := range sp.alloc.Restore(had[i : i+1]) {
			sp.opts.Log.Error("cannot roll back an address", "err", err)
		}
	}
}

// Move atomically transfers an address from one container to another.
func (sp *Manager) Move(addr netip.Addr, from, to string) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.alloc != nil {
		sp.alloc.Move(addr, from, to)
	}
}

// HoldFor has the next Allocate for a container prefer an address in subnet, even one that is on hold for another
// container. It reports false if this host cannot allocate that address.
func (sp *Manager) HoldFor(key string, addr netip.Addr, subnet netip.Prefix) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	alloc, err := sp.allocatorLocked()
	return err == nil && alloc.HoldFor(time.Now(), key, addr, subnet)
}

// Free releases the given addresses of a container, or all of them if addrs is empty.
func (sp *Manager) Free(key string, addrs ...netip.Addr) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	switch {
	case sp.alloc == nil:
	case len(addrs) == 0:
		sp.alloc.FreeAll(time.Now(), key)
	default:
		for _, a := range addrs {
			sp.alloc.Free(time.Now(), key, a)
		}
	}
}

// UnusableAddrs returns the addresses that this host must not announce now.
func (sp *Manager) UnusableAddrs() (f ipam.UnusableAddrs) {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if sp.awaitsPeerLocked() {
		f.Unconfirmed = sp.Range()
	}
	if sp.alloc != nil {
		f.Lost = sp.alloc.LostAllocations()
	}
	return f
}

// Refresh passes the newest ring to the allocator and returns it, or nil while the range is unknown. lostAllocs lists
// local containers' addresses that other hosts now own, and released those that were freed recently.
func (sp *Manager) Refresh() (ring *ringView, lostAllocs []ipam.Allocation, released []netip.Addr) {
	// The expensive work is done before mu is locked.
	_, _ = sp.currentRing()

	sp.mu.Lock()
	defer sp.mu.Unlock()
	ring, err := sp.syncAllocatorLocked()
	if err != nil || sp.alloc == nil {
		return ring, nil, nil
	}
	return ring, sp.alloc.LostAllocations(), sp.alloc.Held()
}

// Range returns the mesh's address range, which is invalid until known. A host launched without a range also
// learns it, but does not allocate from it.
func (sp *Manager) Range() netip.Prefix { return sp.mesh.State().Genesis.Range }

// DefaultSubnet returns the subnet for containers that do not specify one.
func (sp *Manager) DefaultSubnet() netip.Prefix {
	if sp.opts.DefaultSubnet.IsValid() {
		return sp.opts.DefaultSubnet
	}
	return sp.mesh.State().Genesis.Subnet
}

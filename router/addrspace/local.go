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
func (m *Manager) Restore(current []ipam.Allocation) {
	genesis := m.mesh.State().Genesis
	if !genesis.Range.IsValid() {
		return
	}

	m.mu.Lock()
	defer m.mu.Unlock()

	alloc := ipam.NewAllocator(m.self(), genesis.Range, m.DefaultSubnet())
	for _, err := range alloc.Restore(current) {
		m.opts.Log.Error("cannot restore an address", "err", err)
	}

	// Addresses on hold are not stored, so a replaced allocator is their only record.
	if m.alloc != nil {
		alloc.KeepHolds(m.alloc)
	}
	m.alloc = alloc
	// The new allocator must be suspended if the state may be stale.
	m.refreshStalenessLocked()
}

// Block stops allocations and grants with the error why, for use while the addresses of local containers are
// uncertain. Block(nil) resumes them.
func (m *Manager) Block(why error) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.adoptionErr = why
}

// CheckAllocated returns an error if addresses just obtained for a container are no longer valid, because it was
// detached or this host was reset or suspended. After a suspend, only the addresses in had, which the container
// held before, remain valid.
func (m *Manager) CheckAllocated(key string, obtained []ipam.Allocation, had []netip.Prefix) error {
	m.mu.Lock()
	defer m.mu.Unlock()

	blocked := m.freshness.blocksAllocation(m.refreshStalenessLocked())
	if m.resetting || m.alloc == nil {
		return errResetting
	}

	current := m.alloc.Lookup(key)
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
func (m *Manager) UndoAllocate(al ipam.Allocation, had []ipam.Allocation) {
	m.mu.Lock()
	defer m.mu.Unlock()

	i := slices.IndexFunc(had, func(have ipam.Allocation) bool { return have.Addr.Addr() == al.Addr.Addr() })
	switch {
	case m.alloc == nil:
	case i < 0:
		// The address was new to the container.
		m.alloc.Free(time.Now(), al.Container, al.Addr.Addr())
	default: // it may have been claimed with another length
		for _, err := range m.alloc.Restore(had[i : i+1]) {
			m.opts.Log.Error("cannot roll back an address", "err", err)
		}
	}
}

// Move atomically transfers an address from one container to another.
func (m *Manager) Move(addr netip.Addr, from, to string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.alloc != nil {
		m.alloc.Move(addr, from, to)
	}
}

// HoldFor has the next Allocate for a container prefer an address in subnet, even one that is on hold for another
// container. It reports false if this host cannot allocate that address.
func (m *Manager) HoldFor(key string, addr netip.Addr, subnet netip.Prefix) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	alloc, err := m.allocatorLocked()
	return err == nil && alloc.HoldFor(time.Now(), key, addr, subnet)
}

// Free releases the given addresses of a container, or all of them if addrs is empty.
func (m *Manager) Free(key string, addrs ...netip.Addr) {
	m.mu.Lock()
	defer m.mu.Unlock()
	switch {
	case m.alloc == nil:
	case len(addrs) == 0:
		m.alloc.FreeAll(time.Now(), key)
	default:
		for _, a := range addrs {
			m.alloc.Free(time.Now(), key, a)
		}
	}
}

// UnusableAddrs returns the addresses that this host must not announce now.
func (m *Manager) UnusableAddrs() (f ipam.UnusableAddrs) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.awaitsPeerLocked() {
		f.Unconfirmed = m.Range()
	}
	if m.alloc != nil {
		f.Lost = m.alloc.LostAllocations()
	}
	return f
}

// Refresh passes the newest ring to the allocator and returns it, or nil while the range is unknown. lostAllocs lists
// local containers' addresses that other hosts now own, and released those that were freed recently.
func (m *Manager) Refresh() (ring *ringView, lostAllocs []ipam.Allocation, released []netip.Addr) {
	// The expensive work is done before mu is locked.
	_, _ = m.currentRing()

	m.mu.Lock()
	defer m.mu.Unlock()
	ring, err := m.syncAllocatorLocked()
	if err != nil || m.alloc == nil {
		return ring, nil, nil
	}
	return ring, m.alloc.LostAllocations(), m.alloc.Held()
}

// Range returns the mesh's address range, which is invalid until known. A host launched without a range also
// learns it, but does not allocate from it.
func (m *Manager) Range() netip.Prefix { return m.mesh.State().Genesis.Range }

// DefaultSubnet returns the subnet for containers that do not specify one.
func (m *Manager) DefaultSubnet() netip.Prefix {
	if m.opts.DefaultSubnet.IsValid() {
		return m.opts.DefaultSubnet
	}
	return m.mesh.State().Genesis.Subnet
}

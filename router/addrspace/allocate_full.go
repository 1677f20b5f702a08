package addrspace

import (
	"context"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"weft/api"
	"weft/internal/advice"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/peer"
	"weft/router/payload"
)

// A refused request for space does not prove that a subnet is full: the owner may be starting, or its hold on an
// address may be about to end. So before an allocation gives up early, it asks each owner for its occupancy. If the
// owner runs 0.4.0 or older, it keeps waiting.
const methodOccupancy = "space.occupancy"

// retryAllowance is the time that a waiting allocation needs to notice a free address and store it.
const retryAllowance = 2 * time.Second

// fullError means that no reachable host has granted an address in a subnet. The allocation keeps waiting.
type fullError struct{ subnet netip.Prefix }

const fullHint = "remove a container, since stopped ones keep their addresses too, " +
	"or use a larger subnet or --ip-range" + advice.ContainerLoss

func (e fullError) Error() string {
	return fmt.Sprintf("%v is full: every address is in use, or is held for %v after its release", e.subnet, ipam.Hold)
}

func (fullError) Unwrap() error { return ipam.ErrNoSpace }

// retryOrGiveUp decides whether an allocation keeps waiting, after no reachable host has granted space in a subnet.
// It always returns an error. A fullError means that the subnet only seems full, and the caller retries. Any other
// error ends the wait, because no address can become available before ctx ends.
//
// A released address is on hold for ipam.Hold before it can be allocated again.
func (m *Manager) retryOrGiveUp(ctx context.Context, subnet netip.Prefix) error {
	keepWaiting := fullError{subnet}
	deadline, hasDeadline := ctx.Deadline()
	// After the wait, the allocation needs retryAllowance to notice the free address and store it.
	canWaitFor := func(wait time.Duration) bool { return !hasDeadline || wait+retryAllowance < time.Until(deadline) }

	// A caller that can outlast a whole hold may get any address that is released from now on. Container runtimes give
	// up sooner, so their only chance is an address whose hold has begun already.
	if canWaitFor(ipam.Hold) {
		return keepWaiting
	}

	// Ask the subnet's owners whether it really is full, and which hold ends first.
	occupancy, isFull := m.meshOccupancy(ctx, subnet)
	heldAddr, heldFor := occupancy.Held, occupancy.For
	switch {
	case !isFull:
		return keepWaiting
	case !heldAddr.IsValid():
		return api.Unavailable(fullHint, "%v is full: every address is in use", subnet)
	case canWaitFor(heldFor):
		return keepWaiting
	}

	left := max(heldFor+time.Second-1, time.Second).Truncate(time.Second) // rounded up
	return api.Unavailable(fmt.Sprintf("try again in %v, or use a larger subnet or --ip-range", left),
		"%v is full, and the released address %v is held for another %v",
		subnet, heldAddr, left)
}

// meshOccupancy asks the owners of a subnet whether it is full. An owner that has a free address there answers with an
// error. Any other reports how many addresses it owns, and total.Owned is their sum.
//
// A released address is on hold for a while before it is free. total.Held is the address whose hold ends first, if any,
// and total.For is the time until then.
//
// isFull is true only if the replies account for the whole subnet. They do not while space is moving between hosts, or
// an owner is unreachable or runs an earlier release.
func (m *Manager) meshOccupancy(ctx context.Context, subnet netip.Prefix) (total payload.Occupancy, isFull bool) {
	ring, err := m.currentRing()
	if err != nil {
		return total, false
	}
	if total, err = m.ownOccupancy(subnet); err != nil {
		return total, false
	}

	ctx, cancel := context.WithTimeout(ctx, meshTimeout(m.mesh, requestTimeout))
	defer cancel()
	// The donors are the subnet's other owners.
	for _, owner := range ring.ownership().Donors(m.self(), subnet) {
		if !m.isReachable(peer.ID(owner)) {
			return total, false
		}
		reply, err := m.mesh.Call(ctx, peer.ID(owner), methodOccupancy, payload.EncodePrefix(subnet))
		if err != nil {
			return total, false
		}
		theirs, err := payload.ParseOccupancy(reply)
		if err != nil {
			return total, false
		}

		total.Owned += theirs.Owned
		if theirs.Held.IsValid() && (!total.Held.IsValid() || theirs.For < total.For) {
			total.Held, total.For = theirs.Held, theirs.For
		}
	}

	return total, uint64(total.Owned) == prefixes.CountIn(subnet, ring.ownership().Whole())
}

var errNotFull = errors.New("this host has a free address in the subnet")

// ownOccupancy describes this host's part of a subnet. It fails if that has a free address, or may have one.
func (m *Manager) ownOccupancy(subnet netip.Prefix) (payload.Occupancy, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.checkMayGrantLocked(); err != nil {
		return payload.Occupancy{}, err
	}
	ring, err := m.syncAllocatorLocked()
	if err != nil {
		return payload.Occupancy{}, err
	}
	if m.alloc.HasFree(subnet) {
		return payload.Occupancy{}, errNotFull
	}

	o := payload.Occupancy{Owned: uint32(prefixes.CountIn(subnet, ring.Ledger.Usable()...))}
	if addr, at, held := m.alloc.NextRelease(subnet); held {
		o.Held, o.For = addr, time.Until(at)
	}
	return o, nil
}

package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"time"

	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

const (
	methodReserve = "space.reserve" // requests a keeper's reserves in one or more subnets
	methodPing    = "space.ping"    // checks that the owner of a new network's subnet responds

	// maxSuppliers is how many hosts are asked in one attempt to fill a reserve or to enter a network.
	maxSuppliers = 8
	// maxReserves is how many subnets one request may name, and about how many grants its reply has at most.
	maxReserves = 128
	// maxLogToSpread is the number of IPAM entries in its oplog at which a host stops spreading ownership, so that the
	// remaining room goes to containers that wait. Status warns from then on.
	maxLogToSpread = maxLogToAccept * 3 / 4
)

var errNotKeeper = errors.New("the caller is not one of the hosts that keep reserves")

// isKeeper reports whether a host keeps reserves; see ipam.Ring.Keepers.
func (v *ringView) isKeeper(id peer.ID) bool {
	willing := func(o ipam.HostID) bool {
		h := v.hostByID(o)
		return h.Record.Has(mesh.FeatureReserves) && h.Liveness != mesh.Evicted && !v.wasReset(h.ID) && !v.removed[o]
	}
	return willing(ipam.HostID(id)) && slices.Contains(v.ownership().Keepers(willing, v.reachable), ipam.HostID(id))
}

// grantReserves grants a keeper reserves in as many of the subnets as it can, in one write to the oplog. Hosts that
// join together may all consider themselves keepers at first, so the donor's view decides.
func (m *Manager) grantReserves(to peer.ID, subnets ...netip.Prefix) ([]byte, error) {
	m.mu.Lock()
	defer m.mu.Unlock()

	if err := m.checkMayGrantLocked(); err != nil {
		return nil, err
	}
	ring, err := m.syncAllocatorLocked()
	if err != nil {
		return nil, err
	}

	room := maxLogToSpread - countRingEntries(ring.State)
	switch {
	case !ring.isKeeper(to):
		return nil, errNotKeeper
	case room < 0:
		return nil, errRingLogFull
	}

	grants := ring.Ledger.DonateReserves(ipam.HostID(to), m.alloc, subnets, min(room, maxReserves))
	return m.writeGrantsLocked(ring, to, grants)
}

// prefetchReserves requests the reserves that are due from their first suppliers, many in each call. A keeper that
// joins needs one for each network, and each call makes both hosts recompute their ledgers and reconcile.
//
// This is only a shortcut: refillStocks requests what is still missing afterwards, one subnet at a time. That includes
// everything if the supplier runs release 0.17.0, which refuses a request for several subnets. An error means that the
// supplier may have granted reserves that this host has yet to find in the oplog.
func (m *Manager) prefetchReserves(ctx context.Context, state *refillState) error {
	// Only the requests for single subnets move on to other suppliers, so they must get their turn after a failure.
	if time.Since(state.prefetchFailedAt) < maxRefillBackoff {
		return nil
	}

	// Narrower subnets go first, because a supplier skips one that overlaps another that it has served.
	bySupplier := map[peer.ID][]netip.Prefix{}
	for _, stock := range slices.Backward(state.lowStocks) {
		i := slices.IndexFunc(stock.suppliers, func(o ipam.HostID) bool { return m.isReachable(peer.ID(o)) })
		isDue := !time.Now().Before(state.backoffs[stock.Preallocation].notBefore)
		if stock.Purpose == ipam.ForReserve && isDue && i >= 0 {
			id := peer.ID(stock.suppliers[i])
			bySupplier[id] = append(bySupplier[id], stock.Subnet)
		}
	}

	for id, subnets := range bySupplier {
		for batch := range slices.Chunk(subnets, maxReserves) {
			// Near the oplog's limit, the room is checked for each reserve.
			fits := countRingEntries(m.mesh.State())+entriesToAccept*maxReserves <= maxLogToSpread
			if len(batch) == 1 || !fits || m.checkMayAccept() != nil {
				break
			}

			request := func(ctx context.Context, id peer.ID) (bool, error) {
				return m.requestSpace(ctx, id, methodReserve, batch...)
			}
			_, err := m.requests.tryEach(ctx, []peer.ID{id}, func() bool { return true }, request)
			if _, refused := errors.AsType[*mesh.CallError](err); err != nil && !refused {
				return err
			}
		}
	}
	return nil
}

// requestFromSuppliers requests addresses that no container needs yet, from the largest reachable owners of the stock's
// subnet. The stock is either a reserve, which this host keeps for the others, or a first supply for one of its
// networks that has no container yet.
//
// If it gets none, mayBackOff says whether the caller should pause before the next attempt. It is false if there was no
// host to ask, so that the stock is filled as soon as one returns.
func (m *Manager) requestFromSuppliers(
	ctx context.Context, stock ipam.Preallocation,
) (got, mayBackOff bool, err error) {
	// Each grant takes room in the oplog. Leave the last of that room to containers that are waiting.
	if countRingEntries(m.mesh.State()) > maxLogToSpread {
		return false, true, errRingLogFull
	}

	m.mu.Lock()
	owners := m.alloc.Suppliers(stock)
	m.mu.Unlock()

	var ids []peer.ID
	for _, o := range owners {
		if len(ids) < maxSuppliers && m.isReachable(peer.ID(o)) {
			ids = append(ids, peer.ID(o))
		}
	}

	method := methodAsk
	if stock.Purpose == ipam.ForReserve {
		method = methodReserve
	}
	got, err = m.requests.tryEach(ctx, ids, func() bool { return m.isStockLow(stock) },
		func(ctx context.Context, id peer.ID) (bool, error) {
			return m.requestSpace(ctx, id, method, stock.Subnet)
		})
	return got, len(ids) > 0, err
}

// Responds reports whether a host answers a call now. Failure detection takes seconds, which is too long for a
// choice that is permanent, such as that of a new network's subnet.
func (m *Manager) Responds(id peer.ID) bool {
	if !m.isReachable(id) {
		return false
	}

	err := m.callPeer(context.Background(), requestTimeout, id, methodPing, nil)
	// An older release refuses the call, which is an answer too.
	_, refused := errors.AsType[*mesh.CallError](err)
	return err == nil || refused
}

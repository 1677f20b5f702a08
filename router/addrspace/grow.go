package addrspace

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"weft/internal/overload"
	"weft/internal/prefixes"
	"weft/internal/wait"
	"weft/ipam"
	"weft/peer"
)

const (
	requestInterval = time.Second

	// maxRefillBackoff is the longest pause after requests for more space in a subnet have brought none. It is
	// long, because in an exhausted subnet all hosts ask.
	maxRefillBackoff = time.Minute
)

// gatherSpace keeps this host supplied with addresses, so that it can still allocate when other hosts are
// unreachable. It requests a first grant whenever the host has no space, and more ahead of use.
func (m *Manager) gatherSpace(ctx context.Context) {
	var state refillState
	for {
		pause := requestInterval
		if ring, err := m.currentRing(); hasSpace(ring, err) {
			m.refillStocks(ctx, ring, &state)
			pause = growInterval(len(ring.State.Hosts))
		} else {
			m.requestFirstGrant(ctx)
		}
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// growInterval returns the time between two requests ahead of need. A host without any space never backs off.
func growInterval(hosts int) time.Duration { return requestInterval + overload.Grow.For(hosts) }

// noSpace is a subnet outside any usable range, so a request for it is granted nothing.
var noSpace = netip.MustParsePrefix("255.255.255.254/31")

// requestFirstGrant makes one attempt to obtain addresses in the default subnet, for a host that owns none.
//
// A new mesh may still be waiting for all its configured hosts before it seeds the ring, that is, divides the range
// between them. A request then gains no addresses, but tells the voters to go ahead with the hosts that they have.
func (m *Manager) requestFirstGrant(ctx context.Context) {
	// The count is read first, so that obtainSpace notices a grant that arrives from here on.
	grantsBefore := m.requests.grantCount.Load()
	m.mu.Lock()
	demand := m.demand
	m.mu.Unlock()

	ring, err := m.currentRing()
	if err != nil || ring.hasUsableSpace() {
		return
	}

	// The voters should give up on the missing hosts only once a caller here has waited for seedDelay.
	seeded := ring.ownership().Seeded()
	tooEarly := !seeded && !demand.isOverdue(time.Now())
	if tooEarly || m.checkMayAccept() != nil {
		return
	}

	// The request is urgent only if a call of Prime is waiting. Allocations make their own requests.
	req := spaceRequest{subnet: m.DefaultSubnet(), urgent: demand.primeCalls > 0}
	if !seeded {
		// The request is only a signal, so it names a subnet in which no host owns anything. A voter that has seeded
		// the ring meanwhile would otherwise grant part of its share.
		req.subnet = noSpace
	}
	m.tryObtainSpace(ctx, req, grantsBefore)
}

// tryObtainSpace is requester.obtainSpace for callers that try again anyway, so a failure is only logged.
func (m *Manager) tryObtainSpace(ctx context.Context, req spaceRequest, grantsBefore uint64) {
	if _, err := m.requests.obtainSpace(ctx, req, grantsBefore); err != nil && ctx.Err() == nil {
		m.opts.Log.Debug("cannot obtain address space", "err", err)
	}
}

// refillState is what refillStocks keeps between calls.
type refillState struct {
	view       *ringView // from which isKeeper was computed
	isKeeper   bool
	lastInputs stockInputs // from which lowStocks was computed
	lowStocks  []lowStock
	backoffs   map[ipam.Preallocation]refillBackoff

	prefetchFailedAt time.Time // see prefetchReserves
}

// lowStock is a stock that lacks addresses.
type lowStock struct {
	ipam.Preallocation
	suppliers []ipam.HostID // as of stockInputs; not used for growth, which any donor supplies
}

// stockInputs is what the level of a host's stocks depends on. An idle host only compares it.
type stockInputs struct {
	ledger *ipam.Ledger
	stocks []ipam.Preallocation
	// used has the subnets in use, and each address that is allocated or on hold.
	used []netip.Prefix
}

// inOnlyOne returns the elements that only one of two lists has.
func inOnlyOne[T comparable](a, b []T) (out []T) {
	if slices.Equal(a, b) {
		return nil
	}

	const inA, inB = 1, 2
	found := make(map[T]int, len(a))
	for _, x := range a {
		found[x] |= inA
	}
	for _, x := range b {
		found[x] |= inB
	}

	for x, where := range found {
		if where != inA|inB {
			out = append(out, x)
		}
	}
	return out
}

// refillBackoff is the backoff of a stock whose last request brought nothing.
type refillBackoff struct {
	notBefore time.Time
	delay     time.Duration
}

// refillStocks requests addresses before containers need them. A stock (ipam.Preallocation) is the supply of free
// addresses that this host maintains in one subnet, for one of these purposes:
//
//	ForGrowth    the host allocates in the subnet
//	ForNetwork   the host has a network there, but no container in it yet
//	ForReserve   the host keeps spare addresses for the other hosts
//
// Each low stock is refilled, unless it is backing off after a refusal. state carries the backoffs from call to call.
func (m *Manager) refillStocks(ctx context.Context, ring *ringView, state *refillState) {
	// A keeper is one of the few hosts that also stock a reserve for the others. That changes only with the ring.
	if state.view != ring {
		state.view, state.isKeeper = ring, ring.isKeeper(m.opts.ID)
	}
	m.updateLowStocks(state)

	// After a lost reply, wait for the next round, so that its grants can arrive and are not requested twice.
	grantsBefore := m.requests.grantCount.Load()
	if err := m.prefetchReserves(ctx, state); err != nil {
		m.opts.Log.Debug("cannot obtain reserves", "err", err)
		state.prefetchFailedAt = time.Now()
		return
	}
	if m.requests.grantCount.Load() != grantsBefore {
		m.updateLowStocks(state)
	}

	// The map is rebuilt, so that a stock loses its backoff once it is no longer low.
	backoffs := map[ipam.Preallocation]refillBackoff{}
	reachable := func(o ipam.HostID) bool { return m.isReachable(peer.ID(o)) }
	for _, stock := range state.lowStocks {
		backoff := state.backoffs[stock.Preallocation]

		// A stock for growth can come from any owner. The other kinds need a supplier, a host that owns enough of the
		// subnet. While none is reachable, skip the stock without a backoff, so that it is filled as soon as one
		// returns.
		hasSupplier := stock.Purpose == ipam.ForGrowth || slices.ContainsFunc(stock.suppliers, reachable)
		isDue := hasSupplier && !time.Now().Before(backoff.notBefore)
		if isDue && m.checkMayAccept() == nil && ctx.Err() == nil {
			if refused := m.refillStock(ctx, stock.Preallocation); refused {
				backoff.delay = min(max(2*backoff.delay, requestInterval), maxRefillBackoff)
				backoff.notBefore = time.Now().Add(backoff.delay)
			}
		}
		backoffs[stock.Preallocation] = backoff
	}
	state.backoffs = backoffs
}

// updateLowStocks lists in state.lowStocks the stocks that need a refill. A stock (ipam.Preallocation) is the supply of
// free addresses that this host maintains in one subnet. Which stocks it has depends on its Docker networks, and on
// whether it keeps reserves for other hosts (state.isKeeper). The list stays as it is while there is no allocator.
func (m *Manager) updateLowStocks(state *refillState) {
	networks := m.opts.State.Subnets().Local

	m.mu.Lock()
	defer m.mu.Unlock()

	ring, err := m.syncAllocatorLocked()
	if err != nil || m.alloc == nil {
		return
	}

	inputs := stockInputs{ring.Ledger, m.alloc.Preallocations(state.isKeeper, networks), m.alloc.InUse()}
	for _, a := range m.alloc.All() {
		inputs.used = append(inputs.used, prefixes.Host(a.Addr.Addr()))
	}
	for _, a := range m.alloc.Held() {
		inputs.used = append(inputs.used, prefixes.Host(a))
	}

	last, wereLow := state.lastInputs, state.lowStocks
	changed, newStocks := inOnlyOne(last.used, inputs.used), inOnlyOne(last.stocks, inputs.stocks)
	state.lastInputs, state.lowStocks = inputs, nil

	// Measuring a stock scans the ring. While that stays the same, only a new stock is measured, or one in whose subnet
	// something has come into use or gone out of it.
	for _, s := range inputs.stocks {
		isInside := func(p netip.Prefix) bool { return prefixes.Contains(s.Subnet, p) }
		if last.ledger != inputs.ledger || slices.Contains(newStocks, s) || slices.ContainsFunc(changed, isInside) {
			if m.alloc.NeedsRefill(s) {
				state.lowStocks = append(state.lowStocks, lowStock{s, m.alloc.Suppliers(s)})
			}
		} else if i := slices.IndexFunc(wereLow, func(l lowStock) bool { return l.Preallocation == s }); i >= 0 {
			state.lowStocks = append(state.lowStocks, wereLow[i])
		}
	}
}

// refillStock requests space until a stock of free addresses is no longer low, for at most maxGrantAttempts grants. It
// reports whether the caller should back off, because an attempt has brought nothing.
func (m *Manager) refillStock(ctx context.Context, stock ipam.Preallocation) (backOff bool) {
	for range maxGrantAttempts {
		granted, hasSupplier, err := m.requestForStock(ctx, stock)
		if err != nil && ctx.Err() == nil {
			m.opts.Log.Debug("cannot obtain more address space", "subnet", stock.Subnet, "err", err)
		}

		// Without a reachable supplier, there is no backoff, so that the stock is filled as soon as one returns.
		if !granted {
			return hasSupplier
		}
		if !m.isStockLow(stock) {
			break
		}
	}
	return false
}

// requestForStock makes one attempt to obtain space for a stock. Growth in a subnet in which this host allocates is an
// ordinary request, and the other stocks have their own suppliers.
func (m *Manager) requestForStock(
	ctx context.Context, stock ipam.Preallocation,
) (granted, hasSupplier bool, err error) {
	if stock.Purpose != ipam.ForGrowth {
		return m.requestFromSuppliers(ctx, stock)
	}

	// A reserve may have supplied it meanwhile. The caller then backs off, which is harmless: refillStocks drops the
	// backoff of a stock that is no longer low.
	grantsBefore := m.requests.grantCount.Load()
	if !m.isStockLow(stock) {
		return false, true, nil
	}
	granted, err = m.requests.obtainSpace(ctx, spaceRequest{subnet: stock.Subnet}, grantsBefore)
	return granted, true, err
}

// isStockLow reports whether a stock lacks addresses now. The allocator must exist.
func (m *Manager) isStockLow(s ipam.Preallocation) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	_, err := m.syncAllocatorLocked()
	return err == nil && m.alloc.NeedsRefill(s)
}

// subnetUsage returns the allocator's usage of its subnets; nil while there is no allocator.
func (m *Manager) subnetUsage() []ipam.Usage {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, err := m.syncAllocatorLocked(); err != nil || m.alloc == nil {
		return nil
	}
	return m.alloc.Usage()
}

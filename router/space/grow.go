package space

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"weft/internal/overload"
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
func (sp *Space) gatherSpace(ctx context.Context) {
	var g refillState
	for {
		pause := requestInterval
		if ring, err := sp.currentRing(); hasSpace(ring, err) {
			sp.refillStocks(ctx, ring, &g)
			pause = growInterval(len(ring.State.Hosts))
		} else {
			sp.requestFirstGrant(ctx)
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

// requestFirstGrant requests a first grant in the default subnet. Before the ring is seeded, the request only tells the voters
// that this host is waiting. It asks for noSpace then, because a voter that has seeded the ring meanwhile would grant
// half of its share.
func (sp *Space) requestFirstGrant(ctx context.Context) {
	seen := sp.requests.grantCount.Load()
	sp.mu.Lock()
	need := sp.demand
	sp.mu.Unlock()

	ring, err := sp.currentRing()
	if err != nil || hasSpace(ring, nil) {
		return
	}
	tooEarly := !ring.Ledger.Ring().Seeded() && !need.isOverdue(time.Now())
	if tooEarly || sp.checkMayAccept() != nil {
		return
	}

	w := spaceRequest{sp.DefaultSubnet(), need.primeCalls > 0}
	if !ring.Ledger.Ring().Seeded() {
		w.subnet = noSpace
	}
	if _, err := sp.requests.obtainSpace(ctx, w, seen); err != nil && ctx.Err() == nil {
		sp.opts.Log.Debug("cannot obtain address space", "err", err)
	}
}

// refillState is the state of grow between calls.
type refillState struct {
	view       *ringView // from which keeper was computed
	isKeeper   bool
	lastInputs stockInputs // from which low was computed
	lowStocks  []lowStock
	backoffs   map[ipam.Stock]refillBackoff
}

// lowStock is a stock that lacks addresses.
type lowStock struct {
	ipam.Stock
	suppliers []ipam.Owner // as of stockInputs; not used for growth, which any donor supplies
}

// stockInputs is what the level of a host's stocks depends on. An idle host only compares it.
type stockInputs struct {
	ledger    *ipam.Ledger
	stocks    []ipam.Stock
	inUse     []netip.Prefix
	addrCount int // addresses that are allocated or on hold
}

func (in stockInputs) equal(o stockInputs) bool {
	return in.ledger == o.ledger && in.addrCount == o.addrCount &&
		slices.Equal(in.stocks, o.stocks) && slices.Equal(in.inUse, o.inUse)
}

// refillBackoff is the backoff of a stock whose last request brought nothing.
type refillBackoff struct {
	notBefore time.Time
	delay     time.Duration
}

// refillStocks requests space for each stock that lacks addresses; see ipam.Allocator.Stocks.
func (sp *Space) refillStocks(ctx context.Context, ring *ringView, g *refillState) {
	if g.view != ring {
		g.view, g.isKeeper = ring, ring.isKeeper(sp.opts.ID)
	}
	sp.updateLowStocks(g)

	retries := map[ipam.Stock]refillBackoff{}
	reachable := func(o ipam.Owner) bool { return sp.isReachable(peer.ID(o)) }
	for _, s := range g.lowStocks {
		// A stock without a reachable supplier does not back off, so that it is filled as soon as one returns.
		r, supplied := g.backoffs[s.Stock], s.Purpose == ipam.ForGrowth || slices.ContainsFunc(s.suppliers, reachable)
		if supplied && !time.Now().Before(r.notBefore) && sp.checkMayAccept() == nil && ctx.Err() == nil && sp.refillStock(ctx, s.Stock) {
			r.delay = min(max(2*r.delay, requestInterval), maxRefillBackoff)
			r.notBefore = time.Now().Add(r.delay)
		}
		retries[s.Stock] = r
	}
	g.backoffs = retries
}

// updateLowStocks updates g.low.
func (sp *Space) updateLowStocks(g *refillState) {
	var networks []netip.Prefix
	if sp.opts.Networks != nil {
		networks = sp.opts.Networks()
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()

	ring, err := sp.syncAllocatorLocked()
	if err != nil || sp.alloc == nil {
		return
	}

	in := stockInputs{
		ledger:    ring.Ledger,
		stocks:    sp.alloc.Stocks(g.isKeeper, networks),
		inUse:     sp.alloc.InUse(),
		addrCount: len(sp.alloc.All()) + len(sp.alloc.Held()),
	}
	if in.equal(g.lastInputs) {
		return
	}

	g.lastInputs, g.lowStocks = in, nil
	for _, s := range in.stocks {
		if sp.alloc.Lacks(s) {
			g.lowStocks = append(g.lowStocks, lowStock{s, sp.alloc.Suppliers(s)})
		}
	}
}

// refillStock requests space while a stock lacks it, and reports whether the donors have refused.
func (sp *Space) refillStock(ctx context.Context, stock ipam.Stock) (refused bool) {
	for range maxGrantAttempts {
		var got bool
		var err error
		seen := sp.requests.grantCount.Load()
		asked := true
		switch {
		case stock.Purpose != ipam.ForGrowth:
			got, asked, err = sp.requestFromSuppliers(ctx, stock)
		case sp.isStockLow(stock): // a reserve may have supplied it
			got, err = sp.requests.obtainSpace(ctx, spaceRequest{subnet: stock.Subnet}, seen)
		}
		if err != nil && ctx.Err() == nil {
			sp.opts.Log.Debug("cannot obtain more address space", "subnet", stock.Subnet, "err", err)
		}

		if !got {
			return asked
		}
		if !sp.isStockLow(stock) {
			break
		}
	}
	return false
}

// isStockLow reports whether a stock lacks addresses now. The allocator must exist.
func (sp *Space) isStockLow(s ipam.Stock) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	_, err := sp.syncAllocatorLocked()
	return err == nil && sp.alloc.Lacks(s)
}

// subnetUsage returns the allocator's usage of its subnets; nil while there is no allocator.
func (sp *Space) subnetUsage() []ipam.Usage {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if _, err := sp.syncAllocatorLocked(); err != nil || sp.alloc == nil {
		return nil
	}
	return sp.alloc.Usage()
}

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
	askEvery = time.Second

	// regrowAfter is the longest pause after requests for more space in a subnet have brought none. It is
	// long, because in an exhausted subnet all hosts ask.
	regrowAfter = time.Minute
)

// gatherSpace keeps this host supplied with addresses, so that it can still allocate when other hosts are
// unreachable. It requests a first grant whenever the host has no space, and more ahead of use.
func (sp *Space) gatherSpace(ctx context.Context) {
	var g grower
	for {
		pause := askEvery
		if ring, err := sp.currentRing(); hasSpace(ring, err) {
			sp.grow(ctx, ring, &g)
			pause = growInterval(len(ring.State.Hosts))
		} else {
			sp.askFirst(ctx)
		}
		if wait.Sleep(ctx, pause) != nil {
			return
		}
	}
}

// growInterval returns the time between two requests ahead of need. A host without any space never backs off.
func growInterval(hosts int) time.Duration { return askEvery + overload.Grow.For(hosts) }

// noSpace is a subnet outside any usable range, so a request for it is granted nothing.
var noSpace = netip.MustParsePrefix("255.255.255.254/31")

// askFirst requests a first grant in the default subnet. Before the ring is seeded, the request only tells the voters
// that this host is waiting. It asks for noSpace then, because a voter that has seeded the ring meanwhile would grant
// half of its share.
func (sp *Space) askFirst(ctx context.Context) {
	seen := sp.requests.given.Load()
	sp.mu.Lock()
	need := sp.need
	sp.mu.Unlock()

	ring, err := sp.currentRing()
	if err != nil || hasSpace(ring, nil) {
		return
	}
	tooEarly := !ring.Ledger.Ring().Seeded() && !need.wanted(time.Now())
	if tooEarly || sp.mayTake() != nil {
		return
	}

	w := want{sp.DefaultSubnet(), need.priming > 0}
	if !ring.Ledger.Ring().Seeded() {
		w.subnet = noSpace
	}
	if _, err := sp.requests.ask(ctx, w, seen); err != nil && ctx.Err() == nil {
		sp.o.Log.Debug("cannot obtain address space", "err", err)
	}
}

// grower is the state of grow between calls.
type grower struct {
	view    *ringView // from which keeper was computed
	keeper  bool
	counted stockInputs // from which low was computed
	low     []lowStock
	retries map[ipam.Stock]retry
}

// lowStock is a stock that lacks addresses.
type lowStock struct {
	ipam.Stock
	suppliers []ipam.Owner // as of stockInputs; not used for growth, which any donor supplies
}

// stockInputs is what the level of a host's stocks depends on. An idle host only compares it.
type stockInputs struct {
	ledger  *ipam.Ledger
	stocks  []ipam.Stock
	inUse   []netip.Prefix
	entries int // addresses that are allocated or on hold
}

func (in stockInputs) equal(o stockInputs) bool {
	return in.ledger == o.ledger && in.entries == o.entries &&
		slices.Equal(in.stocks, o.stocks) && slices.Equal(in.inUse, o.inUse)
}

// retry is the backoff of a stock whose last request brought nothing.
type retry struct {
	at    time.Time
	pause time.Duration
}

// grow requests space for each stock that lacks addresses; see ipam.Allocator.Stocks.
func (sp *Space) grow(ctx context.Context, ring *ringView, g *grower) {
	if g.view != ring {
		g.view, g.keeper = ring, ring.isKeeper(sp.o.ID)
	}
	sp.countStocks(g)

	retries := map[ipam.Stock]retry{}
	reachable := func(o ipam.Owner) bool { return sp.isReachable(peer.ID(o)) }
	for _, s := range g.low {
		// A stock without a reachable supplier does not back off, so that it is filled as soon as one returns.
		r, supplied := g.retries[s.Stock], s.Purpose == ipam.ForGrowth || slices.ContainsFunc(s.suppliers, reachable)
		if supplied && !time.Now().Before(r.at) && sp.mayTake() == nil && ctx.Err() == nil && sp.refill(ctx, s.Stock) {
			r.pause = min(max(2*r.pause, askEvery), regrowAfter)
			r.at = time.Now().Add(r.pause)
		}
		retries[s.Stock] = r
	}
	g.retries = retries
}

// countStocks updates g.low.
func (sp *Space) countStocks(g *grower) {
	var networks []netip.Prefix
	if sp.o.Networks != nil {
		networks = sp.o.Networks()
	}

	sp.mu.Lock()
	defer sp.mu.Unlock()

	ring, err := sp.spaceNowLocked()
	if err != nil || sp.alloc == nil {
		return
	}

	in := stockInputs{
		ledger:  ring.Ledger,
		stocks:  sp.alloc.Stocks(g.keeper, networks),
		inUse:   sp.alloc.InUse(),
		entries: len(sp.alloc.All()) + len(sp.alloc.Held()),
	}
	if in.equal(g.counted) {
		return
	}

	g.counted, g.low = in, nil
	for _, s := range in.stocks {
		if sp.alloc.Lacks(s) {
			g.low = append(g.low, lowStock{s, sp.alloc.Suppliers(s)})
		}
	}
}

// refill requests space while a stock lacks it, and reports whether the donors have refused.
func (sp *Space) refill(ctx context.Context, stock ipam.Stock) (refused bool) {
	for range maxGrantAttempts {
		var got bool
		var err error
		seen := sp.requests.given.Load()
		asked := true
		switch {
		case stock.Purpose != ipam.ForGrowth:
			got, asked, err = sp.spread(ctx, stock)
		case sp.lacks(stock): // a reserve may have supplied it
			got, err = sp.requests.ask(ctx, want{subnet: stock.Subnet}, seen)
		}
		if err != nil && ctx.Err() == nil {
			sp.o.Log.Debug("cannot obtain more address space", "subnet", stock.Subnet, "err", err)
		}

		if !got {
			return asked
		}
		if !sp.lacks(stock) {
			break
		}
	}
	return false
}

// lacks reports whether a stock lacks addresses now. The allocator must exist.
func (sp *Space) lacks(s ipam.Stock) bool {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	_, err := sp.spaceNowLocked()
	return err == nil && sp.alloc.Lacks(s)
}

// usage returns the allocator's usage of its subnets; nil while there is no allocator.
func (sp *Space) usage() []ipam.Usage {
	sp.mu.Lock()
	defer sp.mu.Unlock()
	if _, err := sp.spaceNowLocked(); err != nil || sp.alloc == nil {
		return nil
	}
	return sp.alloc.Usage()
}

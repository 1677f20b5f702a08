package space

import (
	"context"
	"net/netip"
	"time"

	"weft/internal/overload"
	"weft/ipam"
)

const (
	askEvery = time.Second

	// regrowAfter is the pause after a request for more space in a subnet has brought none. It is
	// long, because in an exhausted subnet all hosts ask.
	regrowAfter = time.Minute
)

// gatherSpace keeps this host supplied with addresses, so that it can still allocate during a network
// partition. It requests a first grant whenever the host has no space, and more ahead of use.
func (sp *Space) gatherSpace(ctx context.Context) {
	refused := map[netip.Prefix]time.Time{}
	for {
		pause := askEvery
		if b, err := sp.currentRing(); hasSpace(b, err) {
			sp.grow(ctx, refused)
			pause = growInterval(len(b.State.Hosts))
		} else {
			sp.askFirst(ctx)
		}
		select {
		case <-ctx.Done():
			return
		case <-time.After(pause):
		}
	}
}

// growInterval returns the time between two requests ahead of need. A host without any space never backs off.
func growInterval(hosts int) time.Duration { return askEvery + overload.Grow.For(hosts) }

// askFirst requests a first grant in the default subnet.
func (sp *Space) askFirst(ctx context.Context) {
	seen := sp.asks.given.Load()
	sp.mu.Lock()
	need := sp.need
	sp.mu.Unlock()
	b, err := sp.currentRing()
	if err != nil || hasSpace(b, nil) || !b.Ledger.Ring().Seeded() && !need.wanted(time.Now()) || sp.mayTake() != nil {
		return
	}
	if _, err := sp.asks.ask(ctx, want{sp.DefaultSubnet(), need.priming > 0}, seen); err != nil && ctx.Err() == nil {
		sp.o.Log.Debug("cannot obtain address space", "err", err)
	}
}

// grow requests more space in each subnet in which this host runs low. refused records when a request
// last brought nothing.
func (sp *Space) grow(ctx context.Context, refused map[netip.Prefix]time.Time) {
	for subnet, at := range refused {
		if time.Since(at) >= regrowAfter {
			delete(refused, subnet)
		}
	}
	seen := sp.asks.given.Load()
	for _, u := range sp.usage() {
		if _, waits := refused[u.Subnet]; waits || !u.Low() || sp.mayTake() != nil {
			continue
		}
		got, err := sp.asks.ask(ctx, want{subnet: u.Subnet}, seen)
		if err != nil && ctx.Err() == nil {
			sp.o.Log.Debug("cannot obtain more address space", "subnet", u.Subnet, "err", err)
		}
		if got {
			return // the usage is out of date now
		}
		refused[u.Subnet] = time.Now()
	}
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

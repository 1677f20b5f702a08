package dns

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"time"

	miekg "github.com/miekg/dns"
)

const (
	// maxPerSource limits one client's concurrent upstream queries, separately for UDP and TCP, so that it
	// cannot use up maxInFlight.
	maxPerSource = 128
	// staleDelay is how long a client waits for upstream servers before it gets a stale reply (RFC 8767, 5).
	// staleDelaySilent applies while the servers are not responding at all.
	staleDelay       = 1800 * time.Millisecond
	staleDelaySilent = 200 * time.Millisecond
	// failedFor is how long a resolution failure is cached (RFC 9520, 3.2). For staleFor after a failure, the
	// stale reply is served immediately while the query is retried (RFC 8767, 5).
	failedFor = time.Second
	staleFor  = 30 * time.Second
	maxFailed = 1000
)

var errRebind = errors.New("private address in a public answer")

// resolver resolves names outside the mesh, from its cache or through the forwarder with the longest matching
// domain. Identical concurrent queries share one upstream query, so a query that loops back to this server
// waits for itself and times out.
type resolver struct {
	forwarders []*zoneForwarder // longest domain first; the last is "."
	// refresh checks whether the servers have changed, and may call forget. It is called for every query,
	// unless it is nil.
	refresh func()
	refused func(netip.Addr) bool // addresses rejected in answers from "."; may be nil
	cache   *cache
	loops   *loops
	// running is the context of flights and probes, which outlive individual clients.
	running context.Context
	stop    context.CancelFunc

	mu      sync.Mutex // guards the fields below
	closed  bool
	flights map[cacheKey]*flight
	sources map[client]int
	failed  map[cacheKey]failure
	wg      sync.WaitGroup
}

// client identifies the source of a query. The zero value is the resolver itself.
type client struct {
	addr netip.Addr
	tcp  bool
}

type zoneForwarder struct {
	domain string // lower case, with the trailing dot
	*forwarder

	// Guarded by the resolver's mu.
	heard  time.Time // time of the last answer
	silent bool      // a query sent since then has gone unanswered
}

// flight is an upstream query in progress.
type flight struct {
	zone  *zoneForwarder
	since time.Time
	done  chan struct{}
	reply *miekg.Msg // valid after done; read-only
	err   error
}

// failure is a failed flight and when it ended.
type failure struct {
	*flight
	at time.Time
}

func newResolver(forwarders []*zoneForwarder, refused func(netip.Addr) bool, log *slog.Logger) *resolver {
	slices.SortStableFunc(forwarders, func(a, b *zoneForwarder) int {
		return miekg.CountLabel(b.domain) - miekg.CountLabel(a.domain)
	})

	r := &resolver{
		forwarders: forwarders,
		refused:    refused,
		cache:      newCache(),
		loops:      newLoops(log),
		flights:    map[cacheKey]*flight{},
		sources:    map[client]int{},
		failed:     map[cacheKey]failure{},
	}

	for _, z := range forwarders {
		servers := z.servers
		z.servers = func() []netip.AddrPort {
			good, probe := r.loops.without(z.domain, servers())
			for _, s := range probe {
				r.spawn(func() { r.loops.probe(r.running, z.dial, s) })
			}
			return good
		}
	}

	r.running, r.stop = context.WithCancel(context.Background())
	return r
}

// close cancels all flights and waits for them.
func (r *resolver) close() {
	r.mu.Lock()
	r.closed = true
	r.mu.Unlock()

	r.stop()
	r.wg.Wait()
}

// spawn runs f in a goroutine, unless the resolver is closed.
func (r *resolver) spawn(f func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.closed {
		r.wg.Go(f)
	}
}

// forget discards all cached and pending upstream answers, because new servers may answer differently. It also resets
// what is known about the servers, such as which one is preferred.
func (r *resolver) forget() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.clear()
	clear(r.flights)
	clear(r.failed)
	for _, z := range r.forwarders {
		z.silent = false
		z.first.Store(0)
	}
}

// ask resolves a query. The caller owns the reply.
func (r *resolver) ask(ctx context.Context, req *miekg.Msg, src client) (*miekg.Msg, error) {
	// Check the servers first, because cached answers may be from another network.
	if r.refresh != nil {
		r.refresh()
	}

	key := keyOf(req)
	kept, fresh, prefetch := r.cache.get(key, time.Now())
	if fresh {
		if prefetch {
			// If the prefetch fails, the next hit retries it.
			_, _ = r.startFlight(key, req, client{})
		}
		return kept, nil
	}

	f, err := r.startFlight(key, req, src)
	if err != nil {
		if kept != nil {
			return kept, nil
		}
		return nil, err
	}

	var late <-chan time.Time
	if kept != nil && !f.finished() {
		t := time.NewTimer(r.waitLimit(key, f))
		defer t.Stop()
		late = t.C
	}
	select {
	case <-f.done:
	case <-late:
		r.noteLate(f)
		// The flight continues, and updates the cache.
		return kept, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	if kept != nil && f.failed() && !errors.Is(f.err, errRebind) {
		return kept, nil
	}
	if f.err != nil {
		return nil, f.err
	}
	return f.reply.Copy(), nil
}

// waitLimit returns how much longer a client waits for a flight before it gets a stale reply.
func (r *resolver) waitLimit(key cacheKey, f *flight) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if last, is := r.failed[key]; is && time.Since(last.at) < staleFor && !errors.Is(last.err, errRebind) {
		return 0
	}

	wait := staleDelay
	if f.zone.silent {
		wait = staleDelaySilent
	}
	return wait - time.Since(f.since)
}

// noteLate records that a client gave up waiting for a flight.
func (r *resolver) noteLate(f *flight) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if f.zone.heard.Before(f.since) {
		f.zone.silent = true
	}
}

func (f *flight) finished() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// failed reports whether a finished flight has no reply or an error reply.
func (f *flight) failed() bool {
	if f.err != nil {
		return true
	}
	return f.reply.Rcode != miekg.RcodeSuccess && f.reply.Rcode != miekg.RcodeNameError
}

// answered reports whether an upstream server answered a finished flight, even if the answer was rejected.
func (f *flight) answered() bool { return !f.failed() || errors.Is(f.err, errRebind) }

// unasked reports whether a flight ended before any server was queried.
func (f *flight) unasked() bool { return errors.Is(f.err, errBusy) || errors.Is(f.err, errNoUpstream) }

// startFlight returns the flight for a query: one in progress, one that has just failed, or a new one charged
// to src.
func (r *resolver) startFlight(key cacheKey, req *miekg.Msg, src client) (*flight, error) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()

	if f := r.flights[key]; f != nil {
		return f, nil
	}
	switch f := r.failed[key]; {
	case r.closed:
		return nil, context.Canceled
	case f.flight != nil && now.Before(f.at.Add(failedFor)):
		return f.flight, nil
	case r.sources[src] >= maxPerSource:
		return nil, errBusy
	}

	zone := r.forwarders[slices.IndexFunc(r.forwarders, func(z *zoneForwarder) bool {
		return miekg.IsSubDomain(z.domain, key.name)
	})]
	f := &flight{zone: zone, since: now, done: make(chan struct{})}
	r.flights[key] = f
	r.sources[src]++

	req = req.Copy()
	r.wg.Go(func() {
		var keep *cached
		f.reply, f.err = r.fetch(zone, req)
		if f.err == nil {
			keep = newCached(key, f.reply, time.Now())
		}

		r.mu.Lock()
		r.sources[src]--
		if r.sources[src] == 0 {
			delete(r.sources, src)
		}
		// A flight that forget has discarded leaves no result.
		if r.flights[key] == f {
			delete(r.flights, key)
			r.noteLocked(key, f)
			switch {
			case keep != nil:
				r.cache.put(keep)
			case f.answered() && (f.reply == nil || !f.reply.Truncated):
				// An uncacheable answer supersedes the cached one.
				r.cache.drop(key)
			}
		}
		r.mu.Unlock()

		close(f.done)
	})
	return f, nil
}

func (r *resolver) fetch(zone *zoneForwarder, req *miekg.Msg) (*miekg.Msg, error) {
	reply, err := zone.ask(r.running, req)
	if err == nil && r.refused != nil && zone.domain == "." && hasAddress(reply, r.refused) {
		return nil, errRebind
	}

	// The failure may be due to a forwarding loop. Listing the servers starts the probes that are due.
	if err != nil && r.running.Err() == nil && !errors.Is(err, errBusy) && !errors.Is(err, errNoUpstream) {
		r.loops.suspect()
		zone.servers()
	}
	return reply, err
}

// noteLocked records the outcome of a flight.
func (r *resolver) noteLocked(key cacheKey, f *flight) {
	zone := f.zone
	switch {
	case f.answered():
		zone.heard, zone.silent = time.Now(), false
	case f.err != nil && !f.unasked() && zone.heard.Before(f.since):
		zone.silent = true
	}

	if !f.failed() || r.closed || f.unasked() {
		delete(r.failed, key)
		return
	}

	if len(r.failed) >= maxFailed {
		clear(r.failed)
	}
	short := &flight{zone: zone, done: f.done, err: f.err}
	// Drop the records, which may be large.
	if f.reply != nil {
		short.reply = &miekg.Msg{MsgHdr: f.reply.MsgHdr, Question: f.reply.Question}
	}
	r.failed[key] = failure{short, time.Now()}
}

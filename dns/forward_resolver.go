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
	// maxFlightsPerSource limits one client's concurrent upstream queries, separately for UDP and TCP, so that it
	// cannot use up maxInFlight.
	maxFlightsPerSource = 128
	// staleDelay is how long a client waits for upstream servers before it gets a stale reply (RFC 8767, 5).
	// staleDelaySilent applies while the servers are not responding at all.
	staleDelay       = 1800 * time.Millisecond
	staleDelaySilent = 200 * time.Millisecond
	// failureTTL is how long a resolution failure is cached (RFC 9520, 3.2). For failureRecheckTime after a failure,
	// the stale reply is served immediately while the query is retried (RFC 8767, 5).
	failureTTL         = time.Second
	failureRecheckTime = 30 * time.Second
	maxCachedFailures  = 1000
)

var errRebind = errors.New("private address in a public answer")

// resolver resolves names outside the mesh, from its cache or through the forwarder with the longest matching
// domain. Identical concurrent queries share one upstream query, so a query that loops back to this server
// waits for itself and times out.
type resolver struct {
	forwarders []*zoneForwarder // longest domain first; the last is "."
	// refreshServers checks whether the servers have changed, and may call discardAnswers. It is called for every
	// query, unless it is nil.
	refreshServers func()
	isRefusedAddr  func(netip.Addr) bool // addresses rejected in answers from "."; may be nil
	cache          *cache[cacheKey]
	loops          *loopDetector
	// flightCtx is the context of flights and probes, which outlive individual clients.
	flightCtx context.Context
	stop      context.CancelFunc

	mu              sync.Mutex // guards the fields below
	closed          bool
	flights         map[cacheKey]*flight
	flightsBySource map[querySource]int
	failures        map[cacheKey]failedFlight
	wg              sync.WaitGroup
}

// querySource identifies the source of a query. The zero value is the resolver itself.
type querySource struct {
	addr netip.Addr
	tcp  bool
}

// zoneForwarder is the forwarder for one domain and its subdomains.
type zoneForwarder struct {
	domain string // lower case, with the trailing dot
	*forwarder

	// Guarded by the resolver's mu.
	lastAnswered time.Time // time of the last answer
	unresponsive bool      // a query sent since then has gone unanswered
}

// A flight is an upstream query in progress, which all clients with the same question share.
type flight struct {
	zone      *zoneForwarder
	startedAt time.Time
	done      chan struct{}
	reply     *miekg.Msg // valid after done; read-only
	err       error
}

// failedFlight is a failed flight and when it ended.
type failedFlight struct {
	*flight
	at time.Time
}

// newResolver returns a resolver that uses these forwarders, one of which must be for ".". If isRefusedAddr is not nil,
// it rejects that forwarder's answers if they contain such an address.
func newResolver(forwarders []*zoneForwarder, isRefusedAddr func(netip.Addr) bool, log *slog.Logger) *resolver {
	// With the longest domain first, the first match for a name is the most specific.
	slices.SortStableFunc(forwarders, func(a, b *zoneForwarder) int {
		return miekg.CountLabel(b.domain) - miekg.CountLabel(a.domain)
	})

	r := &resolver{
		forwarders:      forwarders,
		isRefusedAddr:   isRefusedAddr,
		cache:           newCache[cacheKey](maxStale),
		loops:           newLoopDetector(log),
		flights:         map[cacheKey]*flight{},
		flightsBySource: map[querySource]int{},
		failures:        map[cacheKey]failedFlight{},
	}

	// Wrap each forwarder's list of servers, so that it omits those that forward back to this server. Listing them also
	// starts the loop probes that are due.
	for _, z := range forwarders {
		listAll := z.listServers
		z.listServers = func() []netip.AddrPort {
			usable, due := r.loops.selectServers(z.domain, listAll())
			for _, target := range due {
				r.spawn(func() { r.loops.runProbe(r.flightCtx, z.dial, target) })
			}
			return usable
		}
	}

	r.flightCtx, r.stop = context.WithCancel(context.Background())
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

// discardAnswers discards all cached and pending upstream answers, because new servers may answer differently. It also
// resets what is known about the servers, such as which one is preferred.
func (r *resolver) discardAnswers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.cache.clear()
	clear(r.flights)
	clear(r.failures)
	for _, z := range r.forwarders {
		z.unresponsive = false
		z.preferred.Store(0)
	}
}

// resolve answers a query from the cache or through upstream servers. If those fail or are slow, it falls back to an
// expired answer (RFC 8767). The caller owns the reply.
func (r *resolver) resolve(ctx context.Context, req *miekg.Msg, src querySource) (*miekg.Msg, error) {
	// Check the servers first, because cached answers may be from another network.
	if r.refreshServers != nil {
		r.refreshServers()
	}

	key := cacheKeyOf(req)
	cachedReply, fresh, prefetch := r.cache.get(key, time.Now())
	if fresh {
		if prefetch {
			// The entry is refreshed before it expires, at no cost to the client's limit of queries. If that fails, the
			// next hit retries it.
			_, _ = r.startFlight(key, req, querySource{})
		}
		return cachedReply, nil
	}

	// From here on, cachedReply is either expired or nil. A flight is the upstream query, which all clients with the
	// same question share.
	f, err := r.startFlight(key, req, src)
	if err != nil {
		if cachedReply != nil {
			return cachedReply, nil
		}
		return nil, err
	}

	// A client that can be given an expired answer waits only briefly. Without one, it waits until the query ends.
	var staleTimeout <-chan time.Time
	if cachedReply != nil && !f.isFinished() {
		t := time.NewTimer(r.staleDelayFor(key, f))
		defer t.Stop()
		staleTimeout = t.C
	}
	select {
	case <-f.done:
	case <-staleTimeout:
		r.markUnresponsive(f)
		// The flight continues, and updates the cache.
		return cachedReply, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}

	// An answer that rebinding protection has rejected is not an outage, so the expired one must not replace it.
	if cachedReply != nil && f.hasFailed() && !errors.Is(f.err, errRebind) {
		return cachedReply, nil
	}
	if f.err != nil {
		return nil, f.err
	}
	return f.reply.Copy(), nil
}

// staleDelayFor returns how much longer a client waits for a flight before it gets a stale reply.
func (r *resolver) staleDelayFor(key cacheKey, f *flight) time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	// The last attempt for this name has failed recently, so this one probably will too.
	if last, is := r.failures[key]; is && time.Since(last.at) < failureRecheckTime && !errors.Is(last.err, errRebind) {
		return 0
	}

	wait := staleDelay
	if f.zone.unresponsive {
		wait = staleDelaySilent
	}
	return wait - time.Since(f.startedAt)
}

// markUnresponsive records that a client gave up waiting for a flight. That counts against the servers only if they
// have answered nothing since it began, because one name may just be slow.
func (r *resolver) markUnresponsive(f *flight) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if f.zone.lastAnswered.Before(f.startedAt) {
		f.zone.unresponsive = true
	}
}

func (f *flight) isFinished() bool {
	select {
	case <-f.done:
		return true
	default:
		return false
	}
}

// hasFailed reports whether a finished flight has no reply or an error reply.
func (f *flight) hasFailed() bool {
	return f.err != nil || isErrorReply(f.reply)
}

// wasAnswered reports whether an upstream server answered a finished flight, even if the answer was rejected.
func (f *flight) wasAnswered() bool { return !f.hasFailed() || errors.Is(f.err, errRebind) }

// wasNotSent reports whether a flight ended with err before any server was queried.
func wasNotSent(err error) bool {
	return errors.Is(err, errBusy) || errors.Is(err, errNoUpstream)
}

// startFlight returns the upstream query for a question: one in progress, one that has just failed, or a new one, which
// counts against the limit of src. The caller waits for its done channel.
func (r *resolver) startFlight(key cacheKey, req *miekg.Msg, src querySource) (*flight, error) {
	now := time.Now()
	r.mu.Lock()
	defer r.mu.Unlock()

	if f := r.flights[key]; f != nil {
		return f, nil
	}
	switch f := r.failures[key]; {
	case r.closed:
		return nil, context.Canceled
	case f.flight != nil && now.Before(f.at.Add(failureTTL)):
		// A failure is cached briefly, so that clients that retry do not flood the servers.
		return f.flight, nil
	case r.flightsBySource[src] >= maxFlightsPerSource:
		return nil, errBusy
	}

	// The forwarders are sorted by longest domain, and the last matches every name.
	zone := r.forwarders[slices.IndexFunc(r.forwarders, func(z *zoneForwarder) bool {
		return miekg.IsSubDomain(z.domain, key.name)
	})]
	f := &flight{zone: zone, startedAt: now, done: make(chan struct{})}
	r.flights[key] = f
	r.flightsBySource[src]++

	// The flight may outlive the caller, so it needs its own copy of the query.
	req = req.Copy()
	r.wg.Go(func() { r.runFlight(f, key, req, src) })
	return f, nil
}

// runFlight performs the upstream query of a flight, updates the cache, and then wakes the clients that wait for it.
func (r *resolver) runFlight(f *flight, key cacheKey, req *miekg.Msg, src querySource) {
	defer close(f.done)

	// Building the entry copies the reply, so do that before taking the lock.
	var entry *cacheEntry
	f.reply, f.err = r.queryUpstream(f.zone, req)
	if f.err == nil {
		entry = newCacheEntry(f.reply, time.Now())
	}

	r.mu.Lock()
	defer r.mu.Unlock()
	r.flightsBySource[src]--
	if r.flightsBySource[src] == 0 {
		delete(r.flightsBySource, src)
	}

	// If the servers have changed meanwhile, discardAnswers has dropped this flight, and its result must not be cached.
	if r.flights[key] != f {
		return
	}

	delete(r.flights, key)
	r.recordOutcomeLocked(key, f)
	switch {
	case entry != nil:
		r.cache.put(key, entry)
	case f.wasAnswered() && (f.reply == nil || !f.reply.Truncated):
		// An uncacheable answer supersedes the cached one.
		r.cache.drop(key)
	}
}

// queryUpstream sends a query to a zone's servers, and applies rebinding protection to the reply.
func (r *resolver) queryUpstream(zone *zoneForwarder, req *miekg.Msg) (*miekg.Msg, error) {
	reply, err := zone.queryServers(r.flightCtx, req)
	// The servers of split DNS are exempt, because their domains usually have private addresses.
	if err == nil && r.isRefusedAddr != nil && zone.domain == "." && hasAddress(reply, r.isRefusedAddr) {
		return nil, errRebind
	}

	// The failure may be due to a forwarding loop. Listing the servers starts the probes that are due.
	if err != nil && r.flightCtx.Err() == nil && !wasNotSent(err) {
		r.loops.makeProbesDue()
		zone.listServers()
	}
	return reply, err
}

// recordOutcomeLocked records, for a finished flight, whether its zone's servers respond and whether its question has
// failed. Both decide how long later clients wait before they get an expired answer.
func (r *resolver) recordOutcomeLocked(key cacheKey, f *flight) {
	zone := f.zone
	switch {
	case f.wasAnswered():
		zone.lastAnswered, zone.unresponsive = time.Now(), false
	case f.err != nil && !wasNotSent(f.err) && zone.lastAnswered.Before(f.startedAt):
		// No other query has been answered since this one began, so it is not just this name.
		zone.unresponsive = true
	}

	// A failure is cached, unless no server was queried or the resolver is closing.
	if !f.hasFailed() || r.closed || wasNotSent(f.err) {
		delete(r.failures, key)
		return
	}

	if len(r.failures) >= maxCachedFailures {
		clear(r.failures)
	}
	stripped := &flight{zone: zone, done: f.done, err: f.err}
	// Drop the records, which may be large.
	if f.reply != nil {
		stripped.reply = &miekg.Msg{MsgHdr: f.reply.MsgHdr, Question: f.reply.Question}
	}
	r.failures[key] = failedFlight{stripped, time.Now()}
}

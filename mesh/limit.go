package mesh

import (
	"maps"
	"net/netip"
	"sync"
	"time"

	"weft/internal/limit"
)

// rateLimitKey returns the key under which an address is rate-limited. On the underlay, that is the IPv4 address or the
// IPv6 /64, since one machine can have a whole /64 (RFC 7421, and RFC 4193 for unique local addresses). Inside the
// tunnels, it is the full address, whose last 80 bits identify the host.
func rateLimitKey(a netip.Addr, inside bool) netip.Addr {
	if inside {
		return a
	}
	return limit.Client(a)
}

// Token bucket limits per source: burst size and refill rate.
const (
	joinBurst          = 30 // connections on the underlay
	joinsPerSecond     = 10
	datagramBurst      = 2000 // datagrams of members
	datagramsPerSecond = 500
	maxSources         = 4096

	cloneCheckBurst      = 30 // checks whether a previous instance still runs
	cloneChecksPerSecond = 1
)

// rateLimit is a token bucket per source; see rateLimitKey.
type rateLimit struct {
	burst, rate float64

	mu      sync.Mutex // guards sources
	sources map[netip.Addr]tokenBucket
}

type tokenBucket struct {
	tokens    float64
	updatedAt time.Time
}

func newRateLimit(burst, rate float64) *rateLimit {
	return &rateLimit{burst: burst, rate: rate, sources: make(map[netip.Addr]tokenBucket)}
}

// These are the values of the parameter mayOverdraw of spend.
const (
	withOverdraft = true
	noOverdraft   = false
)

// allow takes one token, and reports whether there was one.
func (l *rateLimit) allow(a netip.Addr, now time.Time) bool { return l.spend(a, 1, noOverdraft, now) }

// hasCredit reports whether a source has not overdrawn its bucket. It takes no token.
func (l *rateLimit) hasCredit(a netip.Addr, now time.Time) bool {
	return l.spend(a, 0, noOverdraft, now)
}

// charge takes n tokens even if that overdraws the bucket. The debt is capped at one burst.
func (l *rateLimit) charge(a netip.Addr, n float64, now time.Time) { l.spend(a, n, withOverdraft, now) }

// spend reports whether a source has n tokens, and takes them if it does or if mayOverdraw is set.
func (l *rateLimit) spend(source netip.Addr, n float64, mayOverdraw bool, now time.Time) bool {
	// A pipe in a test has no IP address.
	if !source.IsValid() {
		return true
	}

	l.mu.Lock()
	defer l.mu.Unlock()

	bucket, ok := l.sources[source]
	if !ok {
		if len(l.sources) >= maxSources {
			l.evictSourcesLocked(now)
		}
		bucket = tokenBucket{tokens: l.burst, updatedAt: now}
	}

	bucket.tokens = min(l.burst, bucket.tokens+now.Sub(bucket.updatedAt).Seconds()*l.rate)
	bucket.updatedAt = now
	allowed := bucket.tokens >= n
	if allowed || mayOverdraw {
		bucket.tokens = max(bucket.tokens-n, -l.burst)
	}
	l.sources[source] = bucket
	return allowed
}

// evictSourcesLocked evicts the sources whose buckets have refilled, and then arbitrary ones if too many remain.
func (l *rateLimit) evictSourcesLocked(now time.Time) {
	maps.DeleteFunc(l.sources, func(_ netip.Addr, b tokenBucket) bool {
		return b.tokens+now.Sub(b.updatedAt).Seconds()*l.rate >= l.burst
	})

	for src := range l.sources {
		// Free a quarter of the table, so that eviction is rare.
		if len(l.sources) < maxSources*3/4 {
			return
		}
		delete(l.sources, src)
	}
}

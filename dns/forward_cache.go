package dns

import (
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"
	miekg "github.com/miekg/dns"
)

const (
	maxCached      = 10000   // replies
	maxCachedBytes = 8 << 20 // approximate memory use
	// Upper bounds on the TTLs of positive (RFC 8767, 4) and negative (RFC 2308, 5) replies, in seconds.
	maxPositiveTTL, maxNegativeTTL = 86400, 3600
	// maxStale is how long an expired reply is kept in case no upstream server answers (RFC 8767, 5). It is then
	// served with staleTTL.
	maxStale = 24 * time.Hour
	staleTTL = 30
	// prefetchHits is the number of hits after which a reply is prefetched before it expires.
	prefetchHits = 3
)

// cacheKey holds everything that an upstream reply depends on.
type cacheKey struct {
	name                                         string // lower case
	qtype                                        uint16
	dnssecOK, checkingDisabled, recursionDesired bool
	hasEDNS                                      bool
}

func cacheKeyOf(r *miekg.Msg) cacheKey {
	q := r.Question[0]
	k := cacheKey{
		name:             strings.ToLower(q.Name),
		qtype:            q.Qtype,
		checkingDisabled: r.CheckingDisabled,
		recursionDesired: r.RecursionDesired,
	}
	if opt := r.IsEdns0(); opt != nil {
		k.hasEDNS, k.dnssecOK = true, opt.Do()
	}
	return k
}

// cache is an LRU cache of upstream replies. K holds everything that a reply depends on.
type cache[K comparable] struct {
	keepStale time.Duration // how long a reply stays after it has expired, for when no upstream server responds

	mu      sync.Mutex // guards the fields below
	entries *simplelru.LRU[K, *cacheEntry]
	bytes   int
}

// cacheEntry is one cached reply.
type cacheEntry struct {
	reply    *miekg.Msg // read-only
	storedAt time.Time
	ttl      time.Duration
	size     int
	hits     int
}

func newCache[K comparable](keepStale time.Duration) *cache[K] {
	c := &cache[K]{keepStale: keepStale}
	onEvict := func(_ K, e *cacheEntry) { c.bytes -= e.size }
	c.entries, _ = simplelru.NewLRU(maxCached, onEvict) // fails only for a size of zero
	return c
}

// get returns a copy of a cached reply with its remaining TTLs, or nil. fresh reports that it has not expired, and
// prefetch that it is popular and about to expire.
func (c *cache[K]) get(key K, now time.Time) (reply *miekg.Msg, fresh, prefetch bool) {
	c.mu.Lock()
	defer c.mu.Unlock()

	entry, has := c.entries.Get(key)
	if !has {
		return nil, false, false
	}

	age := now.Sub(entry.storedAt)
	if age < 0 || age >= entry.ttl+c.keepStale {
		c.entries.Remove(key)
		return nil, false, false
	}

	entry.hits++
	fresh = age < entry.ttl
	prefetch = fresh && entry.hits >= prefetchHits && entry.ttl-age <= entry.ttl/10

	// Count the TTLs down by the time spent in the cache. An OPT record uses its TTL field for flags.
	copied := entry.reply.Copy()
	for _, rrs := range [][]miekg.RR{copied.Answer, copied.Ns, copied.Extra} {
		for _, rr := range rrs {
			if h := rr.Header(); h.Rrtype != miekg.TypeOPT {
				h.Ttl -= min(h.Ttl, uint32(age/time.Second))
				if !fresh {
					h.Ttl = staleTTL
				}
			}
		}
	}
	return copied, fresh, prefetch
}

// newCacheEntry returns the cache entry for a reply, or nil if the reply is not cacheable.
func newCacheEntry(reply *miekg.Msg, now time.Time) *cacheEntry {
	ttl, ok := cacheTTL(reply)
	size := estimateSize(reply)
	if !ok || size > maxCachedBytes/8 {
		return nil
	}

	entry := &cacheEntry{
		reply:    reply.Copy(),
		storedAt: now,
		ttl:      time.Duration(ttl) * time.Second,
		size:     size,
	}
	if isNegative(reply) {
		// Downstream caches use the SOA's TTL, so count down from the negative TTL (RFC 2308, 5).
		for _, rr := range entry.reply.Ns {
			if s, is := rr.(*miekg.SOA); is {
				s.Hdr.Ttl = negativeTTL(s)
			}
		}
	}
	return entry
}

// put stores a reply, replacing any previous one.
func (c *cache[K]) put(key K, e *cacheEntry) {
	c.mu.Lock()
	defer c.mu.Unlock()
	// Add would replace an entry without calling the eviction callback, which subtracts its size.
	c.entries.Remove(key)
	c.entries.Add(key, e)
	c.bytes += e.size

	// Make room, and free the replies that are of no more use, which would otherwise fill the cache over time.
	for {
		_, oldest, ok := c.entries.GetOldest()
		isUseful := ok && e.storedAt.Sub(oldest.storedAt) < oldest.ttl+c.keepStale
		if !ok || (isUseful && c.bytes <= maxCachedBytes) {
			return
		}
		c.entries.RemoveOldest()
	}
}

// drop removes a reply.
func (c *cache[K]) drop(k K) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries.Remove(k)
}

// estimateSize estimates a reply's memory use in bytes. Each parsed record repeats its owner name, and an escaped
// byte takes four.
func estimateSize(m *miekg.Msg) int {
	n := 500
	for _, rrs := range [][]miekg.RR{m.Answer, m.Ns, m.Extra} {
		for _, rr := range rrs {
			n += 150 + len(rr.String())
		}
	}
	return n
}

func (c *cache[K]) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.entries.Purge()
}

// cacheTTL returns how many seconds a reply may be cached: its lowest TTL and, if it is negative, at most the negative
// TTL of its SOA record (RFC 2308, 5). ok is false if it is not cacheable.
func cacheTTL(reply *miekg.Msg) (seconds uint32, ok bool) {
	if reply.Truncated || isErrorReply(reply) {
		return 0, false
	}

	seconds = maxPositiveTTL
	negative := isNegative(reply)
	hasSOA := false
	for _, rrs := range [][]miekg.RR{reply.Answer, reply.Ns, reply.Extra} {
		for _, rr := range rrs {
			h := rr.Header()
			// An OPT record uses its TTL field for flags.
			if h.Rrtype == miekg.TypeOPT {
				continue
			}

			ttl := h.Ttl
			// A TTL with the highest bit set counts as zero (RFC 2181, 8).
			if ttl > 1<<31-1 {
				ttl = 0
			}
			if s, is := rr.(*miekg.SOA); is && negative {
				hasSOA = true
				ttl = min(ttl, negativeTTL(s))
			}
			seconds = min(seconds, ttl)
		}
	}

	// Without an SOA record, nothing says how long a negative reply is valid.
	return seconds, seconds > 0 && (!negative || hasSOA)
}

// isNegative reports whether a reply is NXDOMAIN or NODATA.
func isNegative(m *miekg.Msg) bool {
	if m.Rcode == miekg.RcodeNameError {
		return true
	}
	return !slices.ContainsFunc(m.Answer, func(rr miekg.RR) bool {
		return rr.Header().Rrtype == m.Question[0].Qtype || m.Question[0].Qtype == miekg.TypeANY
	})
}

// negativeTTL returns how many seconds a negative answer with this SOA record may be cached.
func negativeTTL(s *miekg.SOA) uint32 { return min(s.Hdr.Ttl, s.Minttl, maxNegativeTTL) }

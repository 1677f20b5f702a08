package limit

import (
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// guaranteedSenders is how many senders at a time are sure of their share, which is that fraction of the total.
	guaranteedSenders = 16
	// pruneThreshold is the number of remembered senders from which idle ones are forgotten.
	pruneThreshold = 1024
)

// Bandwidth limits the bytes per second of all senders together. One sender may use all of it, but those
// that stay within a sixteenth take precedence. K identifies an authenticated sender.
type Bandwidth[K comparable] struct {
	perSecond, burst int

	mu           sync.Mutex    // guards the fields below
	totalLimiter *rate.Limiter // holds two bursts: the lower one is reserved for senders within their share
	bySender     map[K]*rate.Limiter
}

// NewBandwidth allows perSecond bytes a second, after a burst of so many bytes.
func NewBandwidth[K comparable](perSecond, burst int) *Bandwidth[K] {
	return &Bandwidth[K]{
		perSecond:    perSecond,
		burst:        burst,
		totalLimiter: rate.NewLimiter(rate.Limit(perSecond), 2*burst),
		bySender:     map[K]*rate.Limiter{},
	}
}

// Allow reports whether n bytes of a sender may pass now, and counts them if so.
func (b *Bandwidth[K]) Allow(now time.Time, sender K, n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	share := b.bySender[sender]
	if share == nil {
		// A sender whose bucket is full again is the same as a new one, and can be forgotten.
		if len(b.bySender) >= pruneThreshold {
			maps.DeleteFunc(b.bySender, func(_ K, l *rate.Limiter) bool {
				return l.TokensAt(now) >= float64(l.Burst())
			})
		}
		share = rate.NewLimiter(rate.Limit(b.perSecond/guaranteedSenders), b.burst/guaranteedSenders)
		b.bySender[sender] = share
	}

	// A sender beyond its share must leave the reserved burst untouched.
	withinShare := share.AllowN(now, n)
	if !withinShare && b.totalLimiter.TokensAt(now) < float64(b.burst+n) {
		return false
	}
	return b.totalLimiter.AllowN(now, n)
}

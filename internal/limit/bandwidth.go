package limit

import (
	"maps"
	"sync"
	"time"

	"golang.org/x/time/rate"
)

const (
	// shares is how many senders at a time are sure of their share.
	shares = 16
	// pruneAt is the number of remembered senders from which idle ones are forgotten.
	pruneAt = 1024
)

// Bandwidth limits the bytes per second of all senders together. One sender may use all of it, but those
// that stay within a sixteenth take precedence. K identifies an authenticated sender.
type Bandwidth[K comparable] struct {
	perSecond, burst int

	mu      sync.Mutex    // guards the fields below
	all     *rate.Limiter // holds two bursts: the lower one is reserved for senders within their share
	senders map[K]*rate.Limiter
}

// NewBandwidth allows perSecond bytes a second, after a burst of so many bytes.
func NewBandwidth[K comparable](perSecond, burst int) *Bandwidth[K] {
	return &Bandwidth[K]{
		perSecond: perSecond,
		burst:     burst,
		all:       rate.NewLimiter(rate.Limit(perSecond), 2*burst),
		senders:   map[K]*rate.Limiter{},
	}
}

// Allow reports whether n bytes of a sender may pass now, and counts them if so.
func (b *Bandwidth[K]) Allow(now time.Time, sender K, n int) bool {
	b.mu.Lock()
	defer b.mu.Unlock()

	own := b.senders[sender]
	if own == nil {
		if len(b.senders) >= pruneAt {
			maps.DeleteFunc(b.senders, func(_ K, l *rate.Limiter) bool { return l.TokensAt(now) >= float64(l.Burst()) })
		}
		own = rate.NewLimiter(rate.Limit(b.perSecond/shares), b.burst/shares)
		b.senders[sender] = own
	}

	// A sender beyond its share must leave the reserved burst untouched.
	return (own.AllowN(now, n) || b.all.TokensAt(now) >= float64(b.burst+n)) && b.all.AllowN(now, n)
}

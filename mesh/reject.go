package mesh

import (
	"cmp"
	"errors"
	"maps"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/mesh/oplog"
	"weft/peer"
)

// Reasons for rejecting data that a member sent or authored.
const (
	reasonMalformed = "malformed" // cannot be read
	// not signed by its author, or the author does not have the secret
	reasonInvalid    = "invalid"
	reasonQuota      = "quota"      // over an author's quota
	reasonFork       = "fork"       // its author has signed two entries with the same number
	reasonPayload    = "payload"    // validly signed, but the payload is invalid or not allowed for its author
	reasonWithdrawal = "withdrawal" // a new epoch lacks facts of an older one
	reasonFull       = "full"       // no room here
	reasonFlood      = "flood"      // over a member's rate
	reasonKey        = "key"        // a record names another host's WireGuard key
)

var errFlood = errors.New("member exceeded its datagram rate limit")

const (
	maxRejectionKeys     = 1024 // pairs of member and reason; the least recently used is dropped
	rejectionLogInterval = time.Minute
	rejectionPenalty     = 20 // tokens that rejectAndPenalize charges to the sender's rate limit; a datagram costs 1

	// All members share one rate limit for logged rejections: a burst of logLineBurst, then one per logLineInterval.
	logLineBurst    = 20
	logLineInterval = 6 * time.Second
)

// Rejection counts the data rejected from one member for one reason.
type Rejection struct {
	Peer   peer.ID // sender or author; zero if unknown
	Reason string  // one of a fixed set of words
	Count  uint64
}

// rejections counts rejections and rate-limits the log messages about them.
type rejections struct {
	logRate *rateLimit // limits log messages, across all members

	mu       sync.Mutex // guards the fields below
	byKey    map[rejectionKey]*rejectionCount
	unlogged uint64 // rejections since the last line
}

func newRejections() *rejections {
	return &rejections{
		logRate: newRateLimit(logLineBurst, 1/logLineInterval.Seconds()),
		byKey:   make(map[rejectionKey]*rejectionCount),
	}
}

type rejectionKey struct {
	peer   peer.ID
	reason string
}

type rejectionCount struct {
	count    uint64
	lastAt   time.Time
	loggedAt time.Time
}

// add counts a rejection, and reports whether to log it. unlogged is the number of messages suppressed since the last
// one, across all members.
func (r *rejections) add(key rejectionKey, now time.Time) (count, unlogged uint64, log bool) {
	r.mu.Lock()
	defer r.mu.Unlock()

	tally := r.byKey[key]
	if tally == nil {
		// Drop the least recently used key.
		if len(r.byKey) >= maxRejectionKeys {
			byAge := func(a, b rejectionKey) int { return r.byKey[a].lastAt.Compare(r.byKey[b].lastAt) }
			delete(r.byKey, slices.MinFunc(slices.Collect(maps.Keys(r.byKey)), byAge))
		}
		tally = &rejectionCount{}
		r.byKey[key] = tally
	}

	tally.count++
	tally.lastAt = now
	// Each key is logged at most once per interval. All keys also share one token bucket, under a fixed address.
	if now.Sub(tally.loggedAt) < rejectionLogInterval || !r.logRate.allow(netip.IPv6Unspecified(), now) {
		r.unlogged++
		return tally.count, 0, false
	}
	tally.loggedAt, unlogged, r.unlogged = now, r.unlogged, 0
	return tally.count, unlogged, true
}

// Rejections returns the rejections since New, sorted by member and reason. At most 1,024 are kept.
func (m *Mesh) Rejections() []Rejection {
	m.rejections.mu.Lock()
	defer m.rejections.mu.Unlock()

	out := make([]Rejection, 0, len(m.rejections.byKey))
	for key, tally := range m.rejections.byKey {
		out = append(out, Rejection{Peer: key.peer, Reason: key.reason, Count: tally.count})
	}
	slices.SortFunc(out, func(a, b Rejection) int {
		return cmp.Or(a.Peer.Compare(b.Peer), cmp.Compare(a.Reason, b.Reason))
	})
	return out
}

// reject counts something that a member sent or wrote, and logs it at most once a minute per member
// and reason. The caller may hold any lock but that of the rejections.
func (s *shared) reject(who peer.ID, reason string, err error) {
	if n, unlogged, log := s.rejections.add(rejectionKey{who, reason}, time.Now()); log {
		s.log.Warn("rejected",
			"peer", who, "reason", reason, "count", n, "unlogged", unlogged, "err", err)
	}
}

// RejectKey is called by the router when a host's record names another host's WireGuard key.
func (m *Mesh) RejectKey(who peer.ID, err error) { m.reject(who, reasonKey, err) }

// rejectAndPenalize is reject for a sender authenticated by its session or address, and also charges the sender's
// rate limit. An entry's author must not be charged this way, since others can replay its entries.
func (s *shared) rejectAndPenalize(from peer.ID, reason string, err error) {
	s.reject(from, reason, err)
	s.memberRate.charge(s.controlAddr(from), rejectionPenalty, time.Now())
}

// rejectEntry attributes a rejected entry: to its author if it is validly signed, and to its sender (zero:
// the disk) if it is invalid or exceeds local capacity.
func (s *shared) rejectEntry(entry oplog.Entry, from peer.ID, err error) {
	switch {
	case errors.Is(err, oplog.ErrUnknownAuthor):
		// This is normal: gossip can deliver an entry before its epoch header.
		s.counters.add("entry_before_its_begin")
	case errors.Is(err, oplog.ErrQuota):
		s.reject(entry.Author, reasonQuota, err)
	case errors.Is(err, oplog.ErrFork):
		s.reject(entry.Author, reasonFork, err)
	case errors.Is(err, oplog.ErrMissingFacts):
		s.reject(entry.Author, reasonWithdrawal, err)
	case errors.Is(err, oplog.ErrFull), errors.Is(err, oplog.ErrTooManyHosts):
		s.reject(from, reasonFull, err)
	default:
		s.rejectAndPenalize(from, reasonInvalid, err)
	}

	// An author is charged only if it has sent the entry itself, because others can replay its entries.
	if from == entry.Author {
		s.memberRate.charge(s.controlAddr(from), 1, time.Now())
	}
}

package endpoints

import (
	"errors"
	"net/netip"
	"slices"
	"time"
)

// CallTimeout is how long Docker may take between two calls for one endpoint. After that the next call counts as lost.
const CallTimeout = 2 * time.Minute

// phase is how far Docker has got with a lease.
type phase int

const (
	issued   phase = iota // after RequestAddress
	orphaned              // issued before Docker or the router restarted, so Docker may have forgotten it
	created               // after CreateEndpoint
	joining               // from Join until the container has the address
	joined
	deleted // after DeleteEndpoint; ReleaseAddress follows
)

// lease is Docker's hold on an address, from RequestAddress to ReleaseAddress.
type lease struct {
	Endpoint   // only its address before CreateEndpoint
	phase      phase
	phaseStart time.Time // when it entered the phase
	offeredTo  string    // the container whose interface Docker is moving
}

// isPending reports whether the address is on its way to a container.
func (l *lease) isPending() bool {
	return l.phase == issued || l.phase == created || l.phase == joining
}

// Leases tracks the addresses that Docker holds. The zero value is empty. It is not stored: after a restart, call
// [Leases.Recover] for each reserved address, and [Leases.Create] and [Leases.Join] for each unfinished join.
//
// While [Leases.Pending] holds for an address, the caller must keep it allocated, if necessary in a reservation. It
// must free such a reservation when [Leases.Release] or [Leases.Expire] says so.
type Leases struct {
	all            []*lease     // oldest first
	recentReleases []netip.Addr // the latest releases, newest last
}

// maxReleased limits Leases.recentReleases, which only breaks ties.
const maxReleased = 1024

// ErrContended means that Docker has given an address to two endpoints, which is possible if the router has restarted
// between two requests.
var ErrContended = errors.New("another endpoint has the address")

func (l *Leases) findLease(is func(*lease) bool) *lease {
	if i := slices.IndexFunc(l.all, is); i >= 0 {
		return l.all[i]
	}
	return nil
}

// leaseOn returns the oldest lease on addr in the first of the phases that has one, or nil.
func (l *Leases) leaseOn(addr netip.Addr, phases ...phase) *lease {
	for _, p := range phases {
		if s := l.findLease(func(s *lease) bool { return s.Addr == addr && s.phase == p }); s != nil {
			return s
		}
	}
	return nil
}

// leaseOf returns the lease of an endpoint, or nil.
func (l *Leases) leaseOf(id string) *lease {
	return l.findLease(func(s *lease) bool { return id != "" && s.ID == id })
}

func (l *Leases) addLease(addr netip.Addr, p phase, now time.Time) *lease {
	s := &lease{Addr: addr, phase: p, phaseStart: now}
	l.all = append(l.all, s)
	return s
}

func (l *Leases) removeLease(s *lease) {
	l.all = slices.DeleteFunc(l.all, func(other *lease) bool { return other == s })
}

// Pending reports whether Docker has obtained addr for a container that does not have it yet.
func (l *Leases) Pending(addr netip.Addr) bool {
	return l.findLease(func(s *lease) bool { return s.Addr == addr && s.isPending() }) != nil
}

// Issue records that Docker is about to get an address. It is idempotent.
func (l *Leases) Issue(addr netip.Addr, now time.Time) {
	s := l.leaseOn(addr, issued, orphaned)
	if s == nil {
		s = l.addLease(addr, issued, now)
	}
	s.phase = issued
	s.phaseStart = now
}

// Recover records an address that an earlier router reserved for Docker.
func (l *Leases) Recover(addr netip.Addr, now time.Time) { l.addLease(addr, orphaned, now) }

// Available returns the kept addresses that a request can get now. It modifies kept.
func (l *Leases) Available(r Request, kept []Kept) []Kept {
	// Without a name or an address, the request could be for any container.
	guessing := r.Name == "" && !r.Wanted.IsValid()
	return slices.DeleteFunc(kept, func(k Kept) bool {
		// Docker releases a container's addresses before it starts it again.
		exiting := l.leaseOn(k.Addr, joined, deleted) != nil
		return l.Pending(k.Addr) || (guessing && exiting)
	})
}

// Lend issues one of the addresses that [Request.Match] has selected, unless none is available. It prefers a dynamic
// one, and then the one that Docker has released last, which is that of a restarting container.
func (l *Leases) Lend(r Request, matched []Kept, now time.Time) (netip.Addr, bool) {
	matched = l.Available(r, matched)
	if len(matched) == 0 {
		return netip.Addr{}, false
	}

	// Index returns -1 for an address that is not among the recent releases, so static addresses rank below those too.
	rank := func(k Kept) int {
		if k.Static {
			return -2
		}
		return slices.Index(l.recentReleases, k.Addr)
	}
	best := slices.MaxFunc(matched, func(a, b Kept) int { return rank(a) - rank(b) })
	l.Issue(best.Addr, now)
	return best.Addr, true
}

// Create binds an issued address to an endpoint. It is idempotent, and accepts an address that an earlier router has
// issued. Errors: ErrContended.
func (l *Leases) Create(ep Endpoint, now time.Time) error {
	s := l.leaseOf(ep.ID)
	if s == nil {
		s = l.leaseOn(ep.Addr, issued, orphaned)
	} else if stale := l.leaseOn(ep.Addr, issued); stale != nil && !s.isPending() {
		// weft has obtained the address again, to repeat the endpoint's calls itself.
		l.removeLease(stale)
	}

	// There is no lease, because an earlier router issued it, or it has expired.
	if s == nil {
		if l.leaseOn(ep.Addr, created, joining, joined) != nil {
			return ErrContended
		}
		s = l.addLease(ep.Addr, created, now)
	}

	*s = lease{Endpoint: ep, phase: created, phaseStart: now}
	return nil
}

// Endpoint returns an endpoint that was created and has not joined yet, or the zero value.
func (l *Leases) Endpoint(id string) Endpoint {
	if s := l.leaseOf(id); s != nil && s.isPending() {
		return s.Endpoint
	}
	return Endpoint{}
}

// Join begins to connect an endpoint, and returns it. The lease no longer expires. Join may be repeated.
func (l *Leases) Join(id string) (Endpoint, bool) {
	s := l.leaseOf(id)
	if s == nil || s.phase == deleted {
		return Endpoint{}, false
	}
	if s.phase == created {
		s.phase = joining
	}
	return s.Endpoint, true
}

// GiveUp ends a join that has failed, so that the lease expires if Docker never deletes the endpoint.
func (l *Leases) GiveUp(id string, now time.Time) {
	if s := l.leaseOf(id); s != nil && s.phase == joining {
		s.phase = created
		s.phaseStart = now
	}
}

// MarkJoined records that the endpoint's container has the address.
func (l *Leases) MarkJoined(id string) {
	if s := l.leaseOf(id); s != nil && s.isPending() {
		s.phase = joined
	}
}

// Offer records the container into which Docker is moving the endpoint's interface. An empty container ends the move.
func (l *Leases) Offer(id, container string) {
	if s := l.leaseOf(id); s != nil {
		s.offeredTo = container
	}
}

// Offered returns the container of the latest Offer.
func (l *Leases) Offered(id string) (container string) {
	if s := l.leaseOf(id); s != nil {
		return s.offeredTo
	}
	return ""
}

// Delete records that Docker has deleted an endpoint, and will release its address. stored is that address according to
// the caller's state, if it has the endpoint. Delete is idempotent.
func (l *Leases) Delete(id string, stored netip.Addr, now time.Time) {
	s := l.leaseOf(id)
	// The endpoint joined under an earlier router.
	if s == nil && stored.IsValid() {
		s = l.addLease(stored, deleted, now)
		s.ID = id
	}
	if s != nil {
		*s = lease{Endpoint: s.Endpoint, phase: deleted, phaseStart: now}
	}
}

// Abandon forgets an endpoint that has not joined, and for which Docker will make no call.
func (l *Leases) Abandon(id string) {
	if s := l.leaseOf(id); s != nil && s.isPending() {
		l.removeLease(s)
	}
}

// Release ends the lease of a deleted endpoint, or else one for which Docker has created none. unused reports that a
// reservation of the address must be freed.
func (l *Leases) Release(addr netip.Addr) (unused bool) {
	l.removeLease(l.leaseOn(addr, deleted, issued, orphaned))
	l.recentReleases = slices.DeleteFunc(l.recentReleases, func(a netip.Addr) bool { return a == addr })
	l.recentReleases = append(l.recentReleases, addr)
	if len(l.recentReleases) > maxReleased {
		l.recentReleases = slices.Delete(l.recentReleases, 0, 1)
	}
	return !l.Pending(addr)
}

// DockerLost records that Docker may have restarted. It then deletes the endpoints that it had created, but forgets
// the other calls that it owed.
func (l *Leases) DockerLost() {
	l.all = slices.DeleteFunc(l.all, func(s *lease) bool { return s.phase == joined })
	for _, s := range l.all {
		if s.phase == issued || s.phase == deleted {
			*s = lease{Addr: s.Addr, phase: orphaned, phaseStart: s.phaseStart}
		}
	}
}

// Expire ends the leases for which Docker's next call is overdue, and returns the addresses whose reservations must be
// freed.
func (l *Leases) Expire(now time.Time) (unused []netip.Addr) {
	l.all = slices.DeleteFunc(l.all, func(s *lease) bool {
		// A join in progress is ended by the caller. After it, Docker owes no call until the container leaves.
		overdue := s.phase != joining && s.phase != joined && now.Sub(s.phaseStart) > CallTimeout
		if overdue {
			unused = append(unused, s.Addr)
		}
		return overdue
	})

	// Another lease may still need the same address.
	return slices.DeleteFunc(unused, l.Pending)
}

package plan

import (
	"cmp"
	"net/netip"
	"slices"
	"time"

	"weft/internal/prefixes"
	"weft/router/attach"
)

// When a container stops, packets to its address are dropped for a grace period, so that a client's retry reaches the
// restarted container or its successor. After that they are rejected, as on a bridge. The period lasts as long as the
// container ran, up to longRun, plus minGrace. So a crash loop does not renew it for ever.
const longRun, minGrace = 25 * time.Second, 5 * time.Second

// Grace tracks the grace periods of this host's addresses. The zero value is for a router that has just started, and
// gives each address a whole period, which also covers a reboot.
type Grace struct {
	started map[netip.Addr]time.Time // of the addresses in use
	ends    map[netip.Addr]time.Time // of the others

	// NextEnd is when the next period ends, or zero if none is running.
	NextEnd time.Time
}

// Advance returns the state that follows g, given the current workloads and held addresses, and the addresses whose
// grace period is over.
func (g Grace) Advance(now time.Time, local []attach.Workload, held []netip.Addr) (Grace, map[netip.Addr]bool) {
	next := Grace{started: make(map[netip.Addr]time.Time, len(local)), ends: map[netip.Addr]time.Time{}}
	start := now
	if g.started == nil {
		start = now.Add(-longRun)
	}

	var inactive []netip.Addr
	for _, l := range local {
		for _, a := range prefixes.Addrs(l.Addrs) {
			if l.Running {
				next.started[a] = cmp.Or(g.started[a], start)
			} else {
				inactive = append(inactive, a)
			}
		}
	}

	over := map[netip.Addr]bool{}
	for _, a := range append(inactive, held...) {
		// A successor may be using the address.
		if !next.started[a].IsZero() {
			continue
		}

		// An address that was not in use has the zero time, and so gets the whole period.
		end := cmp.Or(g.ends[a], now.Add(min(now.Sub(g.started[a]), longRun)+minGrace))
		next.ends[a] = end
		if !end.After(now) {
			over[a] = true
		} else if next.NextEnd.IsZero() || end.Before(next.NextEnd) {
			next.NextEnd = end
		}
	}
	return next, over
}

// rejectAfterGrace makes the host reject the packets to the addresses whose grace period is over.
func (p *Plan) rejectAfterGrace(in Inputs) {
	config := &p.Host
	isOver := func(a netip.Addr) bool { return in.GraceOver[a] }
	config.InactiveAddrs = slices.DeleteFunc(config.InactiveAddrs, isOver)

	config.Stopped = map[netip.Addr][]netip.Prefix{}
	for _, l := range in.Local {
		for _, a := range l.Addrs {
			if !isOver(a.Addr()) {
				continue
			}
			config.Stopped[a.Addr()] = p.Access.Senders(l, a)
			// The host rejects only in its own prefixes, which lack the addresses outside the range.
			if !prefixes.AnyContains(config.OwnedPrefixes, a.Addr()) {
				config.OwnedPrefixes = prefixes.Sorted(append(config.OwnedPrefixes, prefixes.Host(a.Addr())))
			}
		}
	}
}

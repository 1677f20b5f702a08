package copies

import (
	"cmp"
	"slices"
	"strings"

	"weft/router/payload"
)

const (
	// primaryRank is the rank of a copy that is labelled primary. A promotion's is higher.
	primaryRank = 1
	// maxIdle limits the records without containers.
	maxIdle = 200
)

// claims reports whether a copy competes for the home of its service.
func claims(h payload.Home) bool { return !h.Yielded && !h.Replica }

// networkNames splits payload.Home.Networks.
func networkNames(h payload.Home) []string {
	return strings.FieldsFunc(h.Networks, func(r rune) bool { return r == ',' })
}

// competes reports whether a claims the home of the service to which b belongs. Both have the same Service.
func competes(a, b payload.Home) bool {
	if !claims(a) {
		return false
	}
	inB := func(network string) bool { return slices.Contains(networkNames(b), network) }
	return a.Networks == "" || b.Networks == "" || slices.ContainsFunc(networkNames(a), inB)
}

// beats reports whether a has the better claim.
func beats(a, b payload.Home) bool {
	switch {
	// A promotion lasts, so it would silence the replicas for good.
	case b.Replica:
		return a.Primary && competes(a, b)
	case a.Rank != b.Rank:
		return a.Rank > b.Rank && competes(a, b)
	}
	return 0 < a.Since && a.Since < b.Since && !b.OrEarlier && competes(a, b)
}

// ties reports whether a claims the home of b's service, and neither beats the other.
func ties(a, b payload.Home) bool { return competes(a, b) && !beats(a, b) && !beats(b, a) }

// isRanked reports whether a copy was promoted, or labelled primary.
func isRanked(c hostCopy) bool { return c.Rank > 0 }

// rivalsLocked returns the other hosts' copies of a service that have a relation to this host's.
func (t *Tracker) rivalsLocked(own payload.Home, relation func(other, own payload.Home) bool) (found []hostCopy) {
	for _, c := range t.announced[own.Service] {
		if !c.host.Self && relation(c.Home, own) {
			found = append(found, c)
		}
	}
	return found
}

// isSupersededLocked reports whether a copy's containers get no name.
func (t *Tracker) isSupersededLocked(h payload.Home) bool {
	return h.Yielded || slices.ContainsFunc(t.announced[h.Service], func(c hostCopy) bool { return beats(c.Home, h) })
}

// settleLocked makes the records yield to better claims, and ends those that are not needed. It reports whether that
// changes what this host announces.
func (t *Tracker) settleLocked() (changed bool) {
	var idle []record
	for service, r := range t.records {
		better := t.rivalsLocked(r.Home, beats)
		if claims(r.Home) && len(better) > 0 {
			r.Home = payload.Home{Service: service, Networks: r.Networks, Yielded: true}
			changed = true
		}
		if r.Yielded && slices.ContainsFunc(better, isRanked) {
			r.Outranked = true
		}
		t.records[service] = r
		if len(r.Containers) > 0 {
			continue
		}

		// A promoted home without data must still tell an absent host that its copy has lost.
		isBeaten := func(other, own payload.Home) bool { return claims(other) && beats(own, other) }
		if r.HasState || len(t.rivalsLocked(r.Home, isBeaten)) > 0 {
			idle = append(idle, r)
		} else {
			delete(t.records, service)
			changed = true
		}
	}

	slices.SortFunc(idle, func(a, b record) int { return cmp.Or(cmp.Compare(b.IdleAt, a.IdleAt), a.Compare(b.Home)) })
	for _, r := range idle[min(len(idle), maxIdle):] {
		t.opts.Log.Warn("too many services have data but no container on this host; forgetting the oldest",
			"service", r.Service)
		delete(t.records, r.Service)
		changed = true
	}
	return changed
}

package access

import (
	"cmp"
	"time"
)

// A name in a rule that matches nothing raises a notice, unless it belongs to a job. The two are told apart by how long
// the name has matched before.
const (
	maxJobDuration = time.Hour          // a name that has matched for longer belongs to a service
	jobRetention   = 8 * 24 * time.Hour // how long a job may be absent, which covers weekly ones
	maxRedeployGap = 5 * time.Minute    // a service that returns this soon is still one
	// maxJobOverlap replaces maxJobDuration for a name that is older than its rule, and whose age is unknown. That is
	// usually a service's, but Compose may also start a job just before the container that admits it.
	maxJobOverlap = time.Minute
)

// matchPeriod is the latest time during which a name in a rule had an address.
type matchPeriod struct {
	start time.Time // zero if that was before the router's start, so that the name counts as a service's
	end   time.Time // zero while the name has an address
}

func (m matchPeriod) isEndedJob() bool {
	return !m.end.IsZero() && m.end.Sub(m.start) <= maxJobDuration
}

// rememberMatches sets p.matched and p.absent, from those of the previous plan.
func (p *plan) rememberMatches(previous *plan, now time.Time) {
	// End all periods, and forget the old ones.
	p.matched, p.absent = map[string]matchPeriod{}, map[string]bool{}
	for name, m := range previous.matched {
		m.end = cmp.Or(m.end, now)
		retention := maxRedeployGap
		if m.isEndedJob() {
			retention = jobRetention
		}
		if now.Sub(m.end) < retention {
			p.matched[name] = m
		}
	}

	// Continue or begin the periods of the names that have an address.
	routerIsStarting := previous.matched == nil || previous.hasInheritedPermits
	for _, c := range p.compiled {
		for name, addrs := range c.addrsByName {
			m, found := p.matched[name]
			switch {
			case len(addrs) == 0:
				p.absent[name] = true
				continue
			case routerIsStarting:
				m.start = time.Time{}
			// The name is older than its rule. Backdate its period, so that only maxJobOverlap of a job's time is left.
			case !found && !previous.absent[name]:
				m.start = now.Add(maxJobOverlap - maxJobDuration)
			case !found || previous.matched[name].isEndedJob():
				m.start = now
			}
			p.matched[name] = matchPeriod{start: m.start}
		}
	}
}

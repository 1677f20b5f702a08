package peer

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

const (
	// searchFast is how long probes are sent every second. Both sides start at about the same time, which punches
	// a hole in each NAT.
	searchFast = 30 * time.Second
	// searchSlow is the probe interval after that. Many NAT mappings expire after 30 s.
	searchSlow = 20 * time.Second
	// answerFor is how long a reply to a probe shows that a path is open.
	answerFor = 5 * time.Second
	// failedFor is how long to avoid an endpoint that answers probes but not WireGuard, which a firewall may be
	// blocking.
	failedFor = 10 * time.Minute
	// maxSwitches is how many times the device is switched from a relay to the same endpoint before giving up. A peer
	// that still sends via the relay makes the device roam back.
	maxSwitches = 3
	maxFound    = 8
)

// Search looks for a direct path to a peer that is relayed or unreachable (NAT traversal). It reads no clock and
// does no I/O. The zero Search starts with the first call to Due.
type Search struct {
	begun, last time.Time
	named       []netip.AddrPort // the last candidates
	tried       []netip.AddrPort // by the last probes
	found       []netip.AddrPort // source addresses of the peer's probes; a symmetric NAT has a port per destination
	answers     map[netip.AddrPort]answer
	failed      map[netip.AddrPort]time.Time
	led         map[netip.AddrPort]int
}

type answer struct {
	at   time.Time
	took time.Duration
}

// Due returns the endpoints to probe now. candidates are the peer's advertised and observed endpoints. A new
// candidate restarts fast probing.
func (s *Search) Due(now time.Time, candidates []netip.AddrPort) []netip.AddrPort {
	if s.begun.IsZero() ||
		slices.ContainsFunc(candidates, func(a netip.AddrPort) bool {
			return a.IsValid() && !slices.Contains(s.named, a)
		}) {
		s.Restart(now)
	}
	s.named = candidates

	wait := searchSlow
	if now.Sub(s.begun) < searchFast {
		// Due is called once a second, so the interval allows for jitter.
		wait = time.Second - 100*time.Millisecond
	}
	if now.Sub(s.last) < wait {
		return nil
	}
	s.last = now

	var out []netip.AddrPort
	for _, a := range append(slices.Clip(candidates), s.found...) {
		a = unmapped(a)
		if a.IsValid() && !a.Addr().IsLoopback() && !slices.Contains(out, a) {
			out = append(out, a)
		}
	}
	s.tried = out
	return out
}

// Unanswered returns the most recently probed endpoints that have not replied.
func (s *Search) Unanswered(now time.Time) (out []netip.AddrPort) {
	for _, a := range s.tried {
		if got, ok := s.answers[a]; !ok || now.Sub(got.at) > answerFor {
			out = append(out, a)
		}
	}
	return out
}

// Restart resumes fast probing, after this host's addresses have changed.
func (s *Search) Restart(now time.Time) { s.begun, s.last = now, time.Time{} }

// Probed records a probe received from the peer.
func (s *Search) Probed(from netip.AddrPort) {
	from = unmapped(from)
	if !slices.Contains(s.found, from) {
		s.found = append(s.found, from)
		s.found = s.found[max(0, len(s.found)-maxFound):]
	}
}

// Answered records the peer's reply to a probe.
func (s *Search) Answered(now time.Time, at netip.AddrPort, took time.Duration) {
	if s.answers == nil {
		s.answers = map[netip.AddrPort]answer{}
	}
	s.answers[unmapped(at)] = answer{now, took}
}

// Ended reports whether all results of the search have expired.
func (s *Search) Ended(now time.Time) bool {
	for _, at := range s.failed {
		if now.Sub(at) < failedFor {
			return false
		}
	}
	return !s.Best(now).IsValid()
}

// Best returns the open endpoint with the lowest RTT, or an invalid one if none is open.
func (s *Search) Best(now time.Time) (best netip.AddrPort) {
	for at, a := range s.answers {
		if now.Sub(a.at) > answerFor {
			delete(s.answers, at)
			continue
		}
		if failed, ok := s.failed[at]; ok && now.Sub(failed) < failedFor {
			continue
		}

		b := s.answers[best]
		winsTie := a.took == b.took && at.Compare(best) < 0
		if !best.IsValid() || a.took < b.took || winsTie {
			best = at
		}
	}
	return best
}

// Choose returns the endpoint to use from now on. at is the current one, which is a loopback address if the peer
// is relayed. relay is a working relay's endpoint, or invalid. lost means that the peer does not answer the
// device, and over that its time to do so has run out.
func (s *Search) Choose(now time.Time, at, relay netip.AddrPort, lost, over bool) netip.AddrPort {
	relayed := at.Addr().IsLoopback()
	if !relayed && !lost {
		return at
	}

	// The endpoint answers probes, but not WireGuard.
	if _, answers := s.answers[at]; answers && over {
		s.fail(now, at)
	}

	best := s.Best(now)
	if relayed && best.IsValid() {
		if s.led == nil {
			s.led = map[netip.AddrPort]int{}
		}
		s.led[best]++
		if s.led[best] > maxSwitches {
			s.fail(now, best)
			return cmp.Or(relay, at)
		}
	}

	switch _, answers := s.answers[at]; {
	case answers && !over: // finish trying this endpoint, even if another is now faster
		return at
	case best.IsValid():
		return best
	case relay.IsValid():
		return relay
	}
	return at
}

func (s *Search) fail(now time.Time, at netip.AddrPort) {
	if s.failed == nil {
		s.failed = map[netip.AddrPort]time.Time{}
	}
	s.failed[at] = now
	delete(s.led, at)
}

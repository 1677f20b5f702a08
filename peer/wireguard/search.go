package wireguard

import (
	"cmp"
	"net/netip"
	"slices"
	"time"
)

const (
	// fastSearchTime is how long probes are sent every second. Both sides start at about the same time, which punches
	// a hole in each NAT.
	fastSearchTime = 30 * time.Second
	// slowProbeInterval is the probe interval after that. Many NAT mappings expire after 30 s.
	slowProbeInterval = 20 * time.Second
	// replyLifetime is how long a reply to a probe shows that a path is open.
	replyLifetime = 5 * time.Second
	// failureLifetime is how long to avoid an endpoint that answers probes but not WireGuard, which a firewall may be
	// blocking.
	failureLifetime = 10 * time.Minute
	// maxSwitches is how many times the device is switched from a relay to the same endpoint before giving up. A peer
	// that still sends via the relay makes the device roam back.
	maxSwitches    = 3
	maxPeerSources = 8
)

// PathSearch looks for a direct path to a peer that is relayed or unreachable (NAT traversal). It reads no clock and
// does no I/O. The zero PathSearch starts with the first call to Due.
type PathSearch struct {
	fastSince, lastProbe time.Time
	lastCandidates       []netip.AddrPort // as passed to the last call of Due
	probedEndpoints      []netip.AddrPort // the destinations of the last probes
	peerSources          []netip.AddrPort // of the peer's probes; a symmetric NAT has a port per destination
	replies              map[netip.AddrPort]probeReply
	failedAt             map[netip.AddrPort]time.Time
	switchCounts         map[netip.AddrPort]int
}

type probeReply struct {
	receivedAt time.Time
	rtt        time.Duration
}

// Due returns the endpoints to probe now. candidates are the peer's advertised and observed endpoints. A new
// candidate restarts fast probing.
func (s *PathSearch) Due(now time.Time, candidates []netip.AddrPort) []netip.AddrPort {
	isNew := func(a netip.AddrPort) bool { return a.IsValid() && !slices.Contains(s.lastCandidates, a) }
	if s.fastSince.IsZero() || slices.ContainsFunc(candidates, isNew) {
		s.Restart(now)
	}
	s.lastCandidates = candidates

	interval := slowProbeInterval
	if now.Sub(s.fastSince) < fastSearchTime {
		// Due is called once a second, so the interval allows for jitter.
		interval = time.Second - 100*time.Millisecond
	}
	if now.Sub(s.lastProbe) < interval {
		return nil
	}
	s.lastProbe = now

	// The sources of the peer's own probes are tried too, because they show the port that its NAT uses for this host. A
	// loopback address is a relay path.
	var out []netip.AddrPort
	for _, endpoint := range append(slices.Clip(candidates), s.peerSources...) {
		endpoint = unmapped(endpoint)
		if endpoint.IsValid() && !endpoint.Addr().IsLoopback() && !slices.Contains(out, endpoint) {
			out = append(out, endpoint)
		}
	}
	s.probedEndpoints = out
	return out
}

// Unanswered returns the most recently probed endpoints that have not replied.
func (s *PathSearch) Unanswered(now time.Time) (out []netip.AddrPort) {
	for _, a := range s.probedEndpoints {
		if got, ok := s.replies[a]; !ok || now.Sub(got.receivedAt) > replyLifetime {
			out = append(out, a)
		}
	}
	return out
}

// Restart resumes fast probing, after this host's addresses have changed.
func (s *PathSearch) Restart(now time.Time) { s.fastSince, s.lastProbe = now, time.Time{} }

// Probed records a probe received from the peer.
func (s *PathSearch) Probed(from netip.AddrPort) {
	from = unmapped(from)
	if !slices.Contains(s.peerSources, from) {
		s.peerSources = append(s.peerSources, from)
		s.peerSources = s.peerSources[max(0, len(s.peerSources)-maxPeerSources):]
	}
}

// Answered records the peer's reply to a probe.
func (s *PathSearch) Answered(now time.Time, at netip.AddrPort, took time.Duration) {
	if s.replies == nil {
		s.replies = map[netip.AddrPort]probeReply{}
	}
	s.replies[unmapped(at)] = probeReply{now, took}
}

// Ended reports whether all results of the search have expired.
func (s *PathSearch) Ended(now time.Time) bool {
	for _, at := range s.failedAt {
		if now.Sub(at) < failureLifetime {
			return false
		}
	}
	return !s.Best(now).IsValid()
}

// Best returns the open endpoint with the lowest RTT, or an invalid one if none is open.
func (s *PathSearch) Best(now time.Time) (best netip.AddrPort) {
	for at, reply := range s.replies {
		if now.Sub(reply.receivedAt) > replyLifetime {
			delete(s.replies, at)
			continue
		}
		if failed, ok := s.failedAt[at]; ok && now.Sub(failed) < failureLifetime {
			continue
		}

		// Ties are broken by address, so that the result does not depend on the order of the map.
		bestReply := s.replies[best]
		winsTie := reply.rtt == bestReply.rtt && at.Compare(best) < 0
		if !best.IsValid() || reply.rtt < bestReply.rtt || winsTie {
			best = at
		}
	}
	return best
}

// Choose returns the endpoint to use from now on. at is the current one, which is a loopback address if the peer is
// relayed. relay is a working relay's endpoint, or invalid. lost means that the peer does not answer the device, and
// trialOver that its time to do so at this endpoint has run out.
func (s *PathSearch) Choose(now time.Time, at, relay netip.AddrPort, lost, trialOver bool) netip.AddrPort {
	relayed := at.Addr().IsLoopback()
	// A direct path that has not failed is kept, even if another would be faster.
	if !relayed && !lost {
		return at
	}

	// The endpoint answers probes but not WireGuard, which a firewall may be blocking. Avoid it for a while.
	if _, answersProbes := s.replies[at]; answersProbes && trialOver {
		s.markFailed(now, at)
	}

	best := s.Best(now)
	// A peer that keeps sending via the relay makes the device roam back after each switch. Count the switches to each
	// endpoint, and give it up rather than flap forever.
	if relayed && best.IsValid() {
		if s.switchCounts == nil {
			s.switchCounts = map[netip.AddrPort]int{}
		}
		s.switchCounts[best]++
		if s.switchCounts[best] > maxSwitches {
			s.markFailed(now, best)
			return cmp.Or(relay, at)
		}
	}

	switch _, answersProbes := s.replies[at]; {
	case answersProbes && !trialOver: // finish trying this endpoint, even if another is now faster
		return at
	case best.IsValid():
		return best
	case relay.IsValid():
		return relay
	}
	return at
}

func (s *PathSearch) markFailed(now time.Time, at netip.AddrPort) {
	if s.failedAt == nil {
		s.failedAt = map[netip.AddrPort]time.Time{}
	}
	s.failedAt[at] = now
	delete(s.switchCounts, at)
}

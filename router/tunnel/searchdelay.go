package tunnel

import (
	"maps"
	"math"
	"net/netip"
	"time"

	"golang.org/x/time/rate"

	"weft/internal/overload"
	"weft/peer"
)

const (
	// Each false alarm adds searchDelayStep to the delay, which halves every searchDelayHalfLife.
	searchDelayStep     = 500 * time.Millisecond
	searchDelayHalfLife = 15 * time.Second
	maxSearchDelay      = 20 * time.Second
	// freeAlarms is how many recent false alarms add nothing, as when one peer restarts.
	freeAlarms = 2

	// A peer that was never heard may not know of this host yet. The news takes longer in a large mesh.
	newPeerSearchDelay    = 50 * time.Millisecond // for each peer of this host
	maxNewPeerSearchDelay = 5 * time.Second

	// searchesPerSecond and searchBurst limit how many searches for another path begin.
	searchesPerSecond = 4
	searchBurst       = 16
)

// searchDelay is the extra time that a silent peer gets before this host looks for another path to it.
//
// On an overloaded host or network, replies are late. Probing and relaying then add load and make more
// replies late. So, like TCP after a spurious retransmission, the host waits longer for every peer that
// turned out to be reachable where it was. Peers that need a relay raise no false alarm, and are not delayed.
//
// It is used only by the goroutine of Run.
type searchDelay struct {
	silentPeers map[peer.Key]silence
	falseAlarms float64 // false alarms, decayed as of at
	decayedAt   time.Time
	startLimit  *rate.Limiter
}

// silence is a peer that has not answered directly since some time.
type silence struct {
	since     time.Time
	endpoint  netip.AddrPort // where it was expected
	searching bool
}

// updateDelay returns the current delay.
func (p *searchDelay) updateDelay(now time.Time) time.Duration {
	p.falseAlarms *= math.Exp2(-now.Sub(p.decayedAt).Seconds() / searchDelayHalfLife.Seconds())
	p.decayedAt = now
	return min(time.Duration(max(0, p.falseAlarms-freeAlarms)*float64(searchDelayStep)), maxSearchDelay)
}

// claimSearch notes that a peer is silent at an endpoint, and reports whether to look for another path.
// grace is added to the delay.
func (p *searchDelay) claimSearch(now time.Time, k peer.Key, at netip.AddrPort, grace time.Duration) bool {
	if p.silentPeers == nil {
		p.silentPeers, p.startLimit = map[peer.Key]silence{}, rate.NewLimiter(searchesPerSecond, searchBurst)
	}
	s, known := p.silentPeers[k]
	if !known {
		s = silence{since: now, endpoint: at}
	}

	// A peer that has moved to a relay needs the search to come back.
	s.searching = s.searching || at.Addr().IsLoopback()
	if !s.searching && now.Sub(s.since) >= grace+p.updateDelay(now) {
		s.searching = p.startLimit.AllowN(now, 1)
	}
	p.silentPeers[k] = s
	return s.searching
}

// searchGrace returns how long the search for one of n peers is postponed. Unless this host is overloaded, only a peer
// that was never heard gets a grace, and only in a large mesh.
func searchGrace(n int, heard bool) time.Duration {
	if heard {
		return overload.PathSearch.For(n).Truncate(time.Second)
	}
	grace := min(time.Duration(n)*newPeerSearchDelay, maxNewPeerSearchDelay) + overload.FirstPathSearch.For(n)
	return grace.Truncate(time.Second)
}

// recordAnswer notes that a peer answers directly at an endpoint.
func (p *searchDelay) recordAnswer(now time.Time, k peer.Key, at netip.AddrPort) {
	if s, known := p.silentPeers[k]; known && s.endpoint == at && now.Sub(s.since) < 2*maxSearchDelay {
		p.updateDelay(now)
		p.falseAlarms++
	}
	delete(p.silentPeers, k)
}

// forgetUnplanned drops the peers that are not planned.
func (p *searchDelay) forgetUnplanned(planned map[peer.Key]peer.ID) {
	maps.DeleteFunc(p.silentPeers, func(k peer.Key, _ silence) bool { _, ok := planned[k]; return !ok })
}

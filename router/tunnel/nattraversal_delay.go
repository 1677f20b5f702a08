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
	falseAlarms float64 // as of decayedAt
	decayedAt   time.Time
	startLimit  *rate.Limiter
}

// silence is a peer that has not answered directly since some time.
type silence struct {
	since     time.Time
	endpoint  netip.AddrPort // where it was expected
	searching bool
}

// updateDelay decays the count of false alarms to now, and returns the resulting delay.
func (d *searchDelay) updateDelay(now time.Time) time.Duration {
	d.falseAlarms *= math.Exp2(-now.Sub(d.decayedAt).Seconds() / searchDelayHalfLife.Seconds())
	d.decayedAt = now
	return min(time.Duration(max(0, d.falseAlarms-freeAlarms)*float64(searchDelayStep)), maxSearchDelay)
}

// claimSearch records that a peer is silent at an endpoint, and reports whether to look for another path to it. That
// takes the delay plus grace, and a turn under the rate limit. The result then stays true until the peer answers
// directly.
func (d *searchDelay) claimSearch(now time.Time, k peer.Key, at netip.AddrPort, grace time.Duration) bool {
	if d.silentPeers == nil {
		d.silentPeers, d.startLimit = map[peer.Key]silence{}, rate.NewLimiter(searchesPerSecond, searchBurst)
	}
	s, known := d.silentPeers[k]
	if !known {
		s = silence{since: now, endpoint: at}
	}

	// A peer that has moved to a relay needs the search to come back.
	s.searching = s.searching || at.Addr().IsLoopback()
	if !s.searching && now.Sub(s.since) >= grace+d.updateDelay(now) {
		s.searching = d.startLimit.AllowN(now, 1)
	}
	d.silentPeers[k] = s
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

// recordAnswer records that a peer answers directly at an endpoint. If it fell silent at that same endpoint only
// recently, that counts as a false alarm.
func (d *searchDelay) recordAnswer(now time.Time, k peer.Key, at netip.AddrPort) {
	if s, known := d.silentPeers[k]; known && s.endpoint == at && now.Sub(s.since) < 2*maxSearchDelay {
		d.updateDelay(now)
		d.falseAlarms++
	}
	delete(d.silentPeers, k)
}

// forgetUnplanned drops the peers that are not planned.
func (d *searchDelay) forgetUnplanned(planned map[peer.Key]peer.ID) {
	maps.DeleteFunc(d.silentPeers, func(k peer.Key, _ silence) bool { _, ok := planned[k]; return !ok })
}

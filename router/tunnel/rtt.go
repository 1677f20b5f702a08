package tunnel

import (
	"context"
	"net/netip"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

const (
	// minPingWait is how long a host has to answer a ping, unless it is known to be slow. It covers a sudden rise of
	// the RTT to 2 s, as when an upload fills a queue.
	minPingWait = 3 * time.Second
	// rttLifetime is how long a ping's RTT is remembered.
	rttLifetime = time.Minute
	// maxRTT bounds the RTT from which timeouts are derived, so that a peer cannot prolong them indefinitely.
	maxRTT = 4 * time.Second
)

// rttSample is the result of the latest answered ping.
type rttSample struct {
	rtt        time.Duration
	measuredAt time.Time
}

// Ping sends the given number of pings through the tunnel to each host, concurrently, and waits for the replies. Hosts
// that do not reply are omitted.
func (t *Manager) Ping(ctx context.Context, pings int, ids ...peer.ID) (map[peer.ID]wireguard.PingResult, error) {
	if len(ids) == 0 {
		return nil, nil
	}

	// All hosts share one timeout, which must suit the slowest.
	timeout := minPingWait
	addrs := make([]netip.Addr, len(ids))
	for i, id := range ids {
		addrs[i] = t.controlPrefixOf(id).Addr()
		timeout = max(timeout, t.Timeout(id, minPingWait, 2))
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byAddr, err := wireguard.Ping(ctx, t.controlPrefixOf(t.opts.ID).Addr(), pings, addrs...)

	out := make(map[peer.ID]wireguard.PingResult, len(byAddr))
	for i, id := range ids {
		if trips, ok := byAddr[addrs[i]]; ok {
			out[id] = trips
			t.recordRTT(id, trips.Fastest)
		}
	}
	return out, err
}

func (t *Manager) recordRTT(id peer.ID, rtt time.Duration) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if _, planned := t.keys[id]; planned {
		t.rtts[id] = rttSample{rtt, time.Now()}
	}
}

// pingedRTT returns the RTT of a recent ping to a host, or zero.
func (t *Manager) pingedRTT(id peer.ID) time.Duration {
	t.mu.Lock()
	defer t.mu.Unlock()
	if sample := t.rtts[id]; time.Since(sample.measuredAt) < rttLifetime {
		return sample.rtt
	}
	return 0
}

// expectedRTT returns the RTT to allow for, or zero if none is known. mu must not be held.
func (t *Manager) expectedRTT(id peer.ID) time.Duration {
	rtt := t.pingedRTT(id)
	if t.mesh != nil {
		rtt = max(rtt, t.mesh.RTT(id))
	}
	return min(rtt, maxRTT)
}

// Timeout returns how long to wait for a host: the time of so many round trips, but at least minimum.
func (t *Manager) Timeout(id peer.ID, minimum time.Duration, roundTrips float64) time.Duration {
	return max(minimum, time.Duration(roundTrips*float64(t.expectedRTT(id))))
}

// pingInBackground pings hosts without waiting. Their replies show in the device's counters. Only Run's goroutine calls
// it.
func (t *Manager) pingInBackground(ctx context.Context, ids ...peer.ID) {
	if len(ids) == 0 {
		return
	}
	t.pings.Go(func() {
		if _, err := t.Ping(ctx, 1, ids...); err != nil {
			t.opts.Log.Debug("cannot ping silent peers", "err", err)
		}
	})
}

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
func (m *Manager) Ping(ctx context.Context, pings int, ids ...peer.ID) (map[peer.ID]wireguard.PingResult, error) {
	if len(ids) == 0 {
		return nil, nil
	}

	// All hosts share one timeout, which must suit the slowest.
	timeout := minPingWait
	addrs := make([]netip.Addr, len(ids))
	for i, id := range ids {
		addrs[i] = m.controlPrefixOf(id).Addr()
		timeout = max(timeout, m.Timeout(id, minPingWait, 2))
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	byAddr, err := wireguard.Ping(ctx, m.controlPrefixOf(m.opts.ID).Addr(), pings, addrs...)

	out := make(map[peer.ID]wireguard.PingResult, len(byAddr))
	for i, id := range ids {
		if trips, ok := byAddr[addrs[i]]; ok {
			out[id] = trips
			m.recordRTT(id, trips.Fastest)
		}
	}
	return out, err
}

func (m *Manager) recordRTT(id peer.ID, rtt time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if _, planned := m.keys[id]; planned {
		m.rtts[id] = rttSample{rtt, time.Now()}
	}
}

// pingedRTT returns the RTT of a recent ping to a host, or zero.
func (m *Manager) pingedRTT(id peer.ID) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	if sample := m.rtts[id]; time.Since(sample.measuredAt) < rttLifetime {
		return sample.rtt
	}
	return 0
}

// expectedRTT returns the RTT to allow for, or zero if none is known. mu must not be held.
func (m *Manager) expectedRTT(id peer.ID) time.Duration {
	rtt := m.pingedRTT(id)
	if m.mesh != nil {
		rtt = max(rtt, m.mesh.RTT(id))
	}
	return min(rtt, maxRTT)
}

// Timeout returns how long to wait for a host: the time of so many round trips, but at least minimum.
func (m *Manager) Timeout(id peer.ID, minimum time.Duration, roundTrips float64) time.Duration {
	return max(minimum, time.Duration(roundTrips*float64(m.expectedRTT(id))))
}

// pingInBackground pings hosts without waiting. Their replies show in the device's counters. Only Run's goroutine calls
// it.
func (m *Manager) pingInBackground(ctx context.Context, ids ...peer.ID) {
	if len(ids) == 0 {
		return
	}
	m.pings.Go(func() {
		if _, err := m.Ping(ctx, 1, ids...); err != nil {
			m.opts.Log.Debug("cannot ping silent peers", "err", err)
		}
	})
}

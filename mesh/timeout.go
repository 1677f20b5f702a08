package mesh

import (
	"context"
	"net"
	"time"

	"weft/peer"
)

const (
	// timeoutTrips is how many round trips are added to a timeout. A sync takes seven, and a call to an earlier
	// release five. The rest is for retransmissions.
	timeoutTrips = 8
	// maxRTT limits how far a slow or malicious peer can extend a timeout.
	maxRTT = 3 * time.Second
)

func scaleTimeout(lanTimeout, rtt time.Duration) time.Duration {
	return lanTimeout + timeoutTrips*min(rtt, maxRTT)
}

// RTT returns the latest round-trip time measured to the slowest of some hosts, up to 3 s, or 0 if there is none.
// Unlike Host.RTT, it is not smoothed and is known as soon as a session has been opened, so it suits timeouts.
func (m *Mesh) RTT(hosts ...peer.ID) time.Duration { return m.members.latestRTT(hosts...) }

// Timeout returns how long to wait for some hosts: least, which suffices on a LAN, plus eight times their RTT.
func (m *Mesh) Timeout(least time.Duration, hosts ...peer.ID) time.Duration {
	return scaleTimeout(least, m.RTT(hosts...))
}

// InboundTimeout is like Timeout, for hosts that are not known yet and must connect to this one. It uses the highest
// RTT of the connections accepted so far. Those are not authenticated, so anybody can add up to 24 s.
func (m *Mesh) InboundTimeout(least time.Duration) time.Duration {
	return m.members.inboundTimeout(least)
}

func (m *members) inboundTimeout(least time.Duration) time.Duration {
	m.mu.Lock()
	defer m.mu.Unlock()
	// The extra time is truncated, because callers poll, and would otherwise miss a tick on a LAN.
	return least + scaleTimeout(0, m.inboundRTT).Truncate(time.Second)
}

// WithTimeout returns a context that ends after Timeout. The timeout grows if the hosts prove slower in the meantime,
// for example while a Call connects. The context therefore has no deadline of its own, and reports the expiry as its
// cause, context.DeadlineExceeded.
func (m *Mesh) WithTimeout(
	ctx context.Context,
	least time.Duration,
	hosts ...peer.ID,
) (context.Context, context.CancelFunc) {
	return m.members.withTimeout(ctx, least, hosts...)
}

// withTimeout returns a context that ends after lanTimeout plus some round trips to the slowest of the hosts.
func (m *members) withTimeout(
	ctx context.Context,
	lanTimeout time.Duration,
	hosts ...peer.ID,
) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithCancelCause(ctx)
	startedAt := time.Now()

	// The goroutine ends with ctx.
	go func() {
		timer := time.NewTimer(lanTimeout)
		defer timer.Stop()
		for {
			select {
			case <-ctx.Done():
				return
			case <-timer.C:
			}

			// The RTT may have been measured or have grown since the timer was set.
			remaining := scaleTimeout(lanTimeout, m.latestRTT(hosts...)) - time.Since(startedAt)
			if remaining <= 0 {
				cancel(context.DeadlineExceeded)
				return
			}
			timer.Reset(remaining)
		}
	}()
	return ctx, func() { cancel(nil) }
}

func (m *members) latestRTT(hosts ...peer.ID) (slowest time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, id := range hosts {
		if h := m.hosts[id]; h != nil {
			slowest = max(slowest, h.latestRTT)
		}
	}
	return min(slowest, maxRTT)
}

// recordRTT records a measurement for timeouts.
func (m *members) recordRTT(id peer.ID, rtt time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h := m.hosts[id]; h != nil {
		h.latestRTT = rtt
	}
}

// recordConnectRTT records the RTT of a new TCP connection. That can only raise the host's RTT, because
// another host may have answered.
func (m *members) recordConnectRTT(id peer.ID, rtt time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if h := m.hosts[id]; h != nil {
		h.latestRTT = max(h.latestRTT, rtt)
	}
}

// tcpRTT returns the RTT that TCP measured in a connection's handshake, or 0 if that is unknown. Unlike the
// handshake's duration, it excludes the wait for a retransmission.
func tcpRTT(c net.Conn) time.Duration {
	switch c := c.(type) {
	case *net.TCPConn:
		return kernelRTT(c)
	case interface{ RTT() time.Duration }:
		return c.RTT()
	}
	return 0
}

// recordInboundRTT records the RTT of an accepted connection for Mesh.InboundTimeout.
func (m *members) recordInboundRTT(rtt time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.inboundRTT = max(m.inboundRTT, rtt)
}

package wireguard

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/walltime"
)

// Step is the next action for the path to a peer.
type Step string

// The possible steps.
const (
	StepKeep         Step = "stay" // the path works, or there is no sign that it does not
	StepPing         Step = "ask"  // ping the peer through the tunnel, and look again in a second
	StepNextEndpoint Step = "next" // try the peer's next endpoint
)

const (
	// maxPings is how many unanswered pings mark an endpoint as failed. They are counted rather than timed, because a
	// suspended host sends none. Together they outlast WireGuard's 10 s passive keepalive, in case the peer ignores
	// pings.
	maxPings = 12
	// endpointTrialTime is how long an unproven endpoint is tried. Without a session, only WireGuard's handshakes probe
	// it, every 5 s plus up to 333 ms of jitter.
	endpointTrialTime = 5 * time.Second
	// maxIdleTime is how long a peer may have no traffic in either direction before it is pinged. A keepalive is due
	// every 25 s, so a longer silence suggests that this host cannot send.
	maxIdleTime = 30 * time.Second
	// maxUnansweredBytes is how much may be sent to a peer without a reply before it is pinged: four keepalives, or one
	// gossip datagram that expects none. A retransmission or a second packet exceeds it.
	maxUnansweredBytes = 128
	// sessionLifetime is the age at which WireGuard drops a session's keys (REJECT_AFTER_TIME).
	sessionLifetime = 180 * time.Second
	// rekeyOverdue is the age by which a session in use is replaced: REKEY_AFTER_TIME, plus one keepalive interval.
	rekeyOverdue = 150 * time.Second
	// handshakeSlack is how much older than the previous call of Observe a new handshake may appear without a step of
	// the clock.
	handshakeSlack = 2 * time.Second
)

// Path tracks the health of the path to one peer, from the device's counters. It reads no clock and does no I/O.
// Call Observe with each PeerStatus, about once a second, and then act on Step. The zero Path is a peer that is not on
// the device yet.
type Path struct {
	endpoint         netip.AddrPort // as the device has it
	lastGood         netip.AddrPort // the last direct endpoint at which the peer was heard; it need not be a candidate
	verified         bool           // the peer has been heard at endpoint
	quietSince       time.Time      // when it was last heard there, or else when the trial began
	unansweredBytes  int64          // bytes sent after quietSince
	lastActive       time.Time      // when something was last sent, or quietSince if that is later
	pingsSent        int            // probes after quietSince
	lastReceived     time.Time      // when the peer was last heard at any endpoint; zero: never
	probingSince     time.Time      // when the peer was first probed after lastReceived; zero: not yet
	rxBytes, txBytes int64
	wallHandshake    time.Time // the last handshake, in the wall-clock time that the device reports
	handshakeAt      time.Time // the same moment on the monotonic clock; zero: no handshake
	lastSample       time.Time // the last call of Observe
}

// Step decides whether to keep, probe or change the peer's endpoint.
//
// A working endpoint is kept as long as traffic to it is answered. If more than maxUnansweredBytes get no reply within
// a second, the peer is pinged, and if that fails too, the next endpoint is tried. An idle peer costs only keepalives.
func (p Path) Step(now time.Time) Step {
	quiet := now.Sub(p.quietSince)
	switch {
	case !p.endpoint.IsValid():
		return StepNextEndpoint
	case !p.verified && quiet >= endpointTrialTime:
		return StepNextEndpoint
	case !p.verified:
		return StepPing
	case p.pingsSent >= maxPings:
		return StepNextEndpoint
	case p.pingsSent > 0 || p.unansweredBytes > maxUnansweredBytes || now.Sub(p.lastActive) >= maxIdleTime:
		return StepPing
	}
	return StepKeep
}

// Observe records a sample of the peer from the device. By comparing it with the previous sample, it learns when the
// session began, whether the peer has been heard, and how much has been sent without a reply.
func (p *Path) Observe(now time.Time, status PeerStatus) {
	// The device reports wall-clock time. Anchor each new handshake to the monotonic clock once, so that later steps of
	// the wall clock do not change the age of the session.
	if !status.LastHandshake.Equal(p.wallHandshake) {
		p.wallHandshake = status.LastHandshake
		p.handshakeAt = walltime.Anchor(p.wallHandshake, now)
		// A new handshake has happened since the previous sample. If it seems clearly older, the wall clock was stepped
		// forward just after it.
		if !p.wallHandshake.IsZero() && p.handshakeAt.Before(p.lastSample.Add(-handshakeSlack)) {
			p.handshakeAt = p.lastSample
		}
	}
	p.lastSample = now

	endpoint := unmapped(status.Endpoint)
	switch {
	case status.RxBytes != p.rxBytes && p.Session(now):
		// The peer was heard, and the device has roamed to where the packet came from. Without a session, received
		// bytes would be only an unfinished handshake, which does not show that the path works.
		p.resetEndpoint(now, endpoint)
		p.verified = true
		// A loopback endpoint is a relay path's port, which disappears with the router, so it is not worth returning
		// to.
		if !endpoint.Addr().IsLoopback() {
			p.lastGood = endpoint
		}
		p.lastReceived, p.probingSince = now, time.Time{}
	case endpoint != p.endpoint: // the endpoint was configured, or learned from a handshake in progress
		p.resetEndpoint(now, endpoint)
	case status.TxBytes > p.txBytes: // something was sent and nothing heard; Step calls for a ping if this adds up
		p.unansweredBytes, p.lastActive = p.unansweredBytes+status.TxBytes-p.txBytes, now
	}
	p.rxBytes, p.txBytes = status.RxBytes, status.TxBytes
}

// Direct returns the current endpoint if the peer has been heard there. It is invalid while an endpoint is only being
// tried, and while the peer is relayed.
func (p Path) Direct() netip.AddrPort {
	if !p.verified || p.endpoint.Addr().IsLoopback() {
		return netip.AddrPort{}
	}
	return p.endpoint
}

// UnansweredBytes returns how many bytes have gone unanswered on a working path that has not been pinged for them.
func (p Path) UnansweredBytes() int64 {
	if !p.verified || p.pingsSent > 0 {
		return 0
	}
	return p.unansweredBytes
}

// RecordProbe records that the peer was probed, by a ping or by WireGuard's own handshakes.
func (p *Path) RecordProbe(now time.Time) {
	p.pingsSent++
	if p.probingSince.IsZero() {
		p.probingSince = now
	}
}

// Unanswered returns how long the peer has been probed without a reply, at any endpoint, and when it was last
// heard from (zero if never).
func (p Path) Unanswered(now time.Time) (time.Duration, time.Time) {
	if p.probingSince.IsZero() {
		return 0, p.lastReceived
	}
	return now.Sub(p.probingSince), p.lastReceived
}

// MarkUnverified marks the path as unverified, after this host's addresses have changed.
func (p *Path) MarkUnverified(now time.Time) { p.resetEndpoint(now, p.endpoint) }

// resetEndpoint starts over at an endpoint, as if the peer had not been heard there yet.
func (p *Path) resetEndpoint(now time.Time, endpoint netip.AddrPort) {
	p.endpoint, p.verified = endpoint, false
	p.quietSince, p.lastActive = now, now
	p.unansweredBytes, p.pingsSent = 0, 0
}

// Session reports whether the peer has valid session keys.
func (p Path) Session(now time.Time) bool {
	return !p.handshakeAt.IsZero() && p.SessionAge(now) < sessionLifetime
}

// SessionAge returns the time since the last handshake. It is undefined if there was none.
func (p Path) SessionAge(now time.Time) time.Duration { return now.Sub(p.handshakeAt) }

// LastHandshake returns the time of the last handshake, or zero if there was none. Unlike the device's, it has a
// monotonic reading, and is corrected for steps of the wall clock.
func (p Path) LastHandshake(now time.Time) time.Time { return walltime.Rebase(p.handshakeAt, now) }

// RekeyFailed reports whether a session has expired although the peer was still using it. WireGuard rejects the
// handshakes of a peer whose clock was set back: see [Device.ResetSession].
func (p Path) RekeyFailed(now time.Time) bool {
	// The expiry prompts one more handshake, which gets a second.
	expired := !p.handshakeAt.IsZero() && p.SessionAge(now) >= sessionLifetime+time.Second
	return expired && p.lastReceived.Sub(p.handshakeAt) >= rekeyOverdue
}

// Next returns the endpoint to try after the current one, or zero if there is no other. It cycles through the
// candidates, in order of preference, and the endpoint where the peer was last heard from.
func (p Path) Next(candidates []netip.AddrPort) netip.AddrPort {
	rotation := make([]netip.AddrPort, 0, len(candidates)+1)
	for _, candidate := range append(slices.Clip(candidates), p.lastGood) {
		candidate = unmapped(candidate)
		if candidate.IsValid() && !slices.Contains(rotation, candidate) {
			rotation = append(rotation, candidate)
		}
	}
	if len(rotation) == 0 {
		return netip.AddrPort{}
	}

	// If the current endpoint is no longer a candidate, Index returns -1, which selects the first one.
	next := rotation[(slices.Index(rotation, p.endpoint)+1)%len(rotation)]
	if next == p.endpoint {
		return netip.AddrPort{}
	}
	return next
}

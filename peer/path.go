package peer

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
	Stay Step = "stay" // the path works, or there is no sign that it does not
	Ask  Step = "ask"  // ping the peer through the tunnel, and look again in a second
	Next Step = "next" // try the peer's next endpoint
)

const (
	// maxPings is how many unanswered pings mark an endpoint as failed. They are counted rather than timed, because
	// a suspended host sends none. Together they outlast WireGuard's 10 s passive keepalive, in case the peer
	// ignores pings.
	maxPings = 12
	// tryTime is how long an unproven endpoint is tried. Without a session, only WireGuard's handshakes probe it,
	// every 5 s plus up to 333 ms of jitter.
	tryTime = 5 * time.Second
	// quietTime is how long a peer may have no traffic in either direction before it is pinged. A
	// keepalive is due every 25 s, so perhaps nothing can be sent.
	quietTime = 30 * time.Second
	// freeBytes is how much may be sent to a peer without a reply before it is pinged: four keepalives,
	// or one gossip datagram that expects none. A retransmission or a second packet exceeds it.
	freeBytes = 128
	// sessionLife is the age at which WireGuard drops a session's keys (REJECT_AFTER_TIME).
	sessionLife = 180 * time.Second
	// rekeyOverdue is the age by which a session in use is replaced: REKEY_AFTER_TIME, plus one keepalive interval.
	rekeyOverdue = 150 * time.Second
	// seeSlack is how much older than the previous call of See a new handshake may appear without a step of the clock.
	seeSlack = 2 * time.Second
)

// Path tracks the health of the path to one peer, from the device's counters. It reads no clock and does no I/O.
// Call See with each Status, about once a second, and then act on Step. The zero Path is a peer that is not on the
// device yet.
type Path struct {
	at     netip.AddrPort // the peer's endpoint, as the device has it
	good   netip.AddrPort // the last direct endpoint at which the peer was heard; it need not be a candidate
	works  bool           // the peer has been heard at the current endpoint
	since  time.Time      // when the peer was last heard there, or when the trial of that endpoint began
	sent   int64          // bytes sent after that
	active time.Time      // when something was last sent, or since
	asked  int            // pings since then
	heard  time.Time      // when the peer was last heard at any endpoint; zero: never
	asking time.Time      // when the peer was first probed after that; zero: not yet
	rx, tx int64
	shake  time.Time // the last handshake, in the wall-clock time that the device reports
	shaken time.Time // the same moment on the monotonic clock; zero: no handshake
	seen   time.Time // the last call of See
}

// Step decides whether to keep, probe or change the peer's endpoint.
//
// A working endpoint is kept as long as traffic to it is answered. If more than freeBytes get no reply within a
// second, the peer is pinged, and if that fails too, the next endpoint is tried. An idle peer costs only
// keepalives.
func (p Path) Step(now time.Time) Step {
	quiet := now.Sub(p.since)
	switch {
	case !p.at.IsValid():
		return Next
	case !p.works && quiet >= tryTime:
		return Next
	case !p.works:
		return Ask
	case p.asked >= maxPings:
		return Next
	case p.asked > 0 || p.sent > freeBytes || now.Sub(p.active) >= quietTime:
		return Ask
	}
	return Stay
}

// See records the device's current status of the peer.
func (p *Path) See(now time.Time, status Status) {
	if !status.LastHandshake.Equal(p.shake) {
		p.shake = status.LastHandshake
		p.shaken = walltime.Anchor(p.shake, now)
		// If a new handshake seems older than the previous call, the clock was stepped forward just after it.
		if !p.shake.IsZero() && p.shaken.Before(p.seen.Add(-seeSlack)) {
			p.shaken = p.seen
		}
	}
	p.seen = now

	at := unmapped(status.Endpoint)
	switch {
	case status.RxBytes != p.rx && p.Session(now): // without a session, the bytes are only an unfinished handshake
		p.begin(now, at)
		p.works = true
		// A relay's local port is valid only for this router.
		if !at.Addr().IsLoopback() {
			p.good = at
		}
		p.heard, p.asking = now, time.Time{}
	case at != p.at: // the endpoint was configured, or learned from a handshake in progress
		p.begin(now, at)
	case status.TxBytes > p.tx:
		p.sent, p.active = p.sent+status.TxBytes-p.tx, now
	}
	p.rx, p.tx = status.RxBytes, status.TxBytes
}

// Direct returns the current endpoint if the peer has been heard there. It is invalid while an endpoint is only being
// tried, and while the peer is relayed.
func (p Path) Direct() netip.AddrPort {
	if !p.works || p.at.Addr().IsLoopback() {
		return netip.AddrPort{}
	}
	return p.at
}

// Owed returns how many bytes have gone unanswered on a working path that has not been pinged for them.
func (p Path) Owed() int64 {
	if !p.works || p.asked > 0 {
		return 0
	}
	return p.sent
}

// Asked records that the peer was probed, by a ping or by WireGuard's own handshakes.
func (p *Path) Asked(now time.Time) {
	p.asked++
	if p.asking.IsZero() {
		p.asking = now
	}
}

// Unanswered returns how long the peer has been probed without a reply, at any endpoint, and when it was last
// heard from (zero if never).
func (p Path) Unanswered(now time.Time) (time.Duration, time.Time) {
	if p.asking.IsZero() {
		return 0, p.heard
	}
	return now.Sub(p.asking), p.heard
}

// Doubt marks the path as unverified, after this host's addresses have changed.
func (p *Path) Doubt(now time.Time) { p.begin(now, p.at) }

func (p *Path) begin(now time.Time, at netip.AddrPort) {
	p.at, p.works, p.since, p.active, p.sent, p.asked = at, false, now, now, 0, 0
}

// Session reports whether the peer has valid session keys.
func (p Path) Session(now time.Time) bool {
	return !p.shaken.IsZero() && p.SessionAge(now) < sessionLife
}

// SessionAge returns the time since the last handshake. It is undefined if there was none.
func (p Path) SessionAge(now time.Time) time.Duration { return now.Sub(p.shaken) }

// LastHandshake returns the time of the last handshake, or zero if there was none. Unlike the device's, it has a
// monotonic reading, and is corrected for steps of the wall clock.
func (p Path) LastHandshake(now time.Time) time.Time { return walltime.Rebase(p.shaken, now) }

// RekeyFailed reports whether a session has expired although the peer was still using it. WireGuard rejects the
// handshakes of a peer whose clock was set back: see [Device.Renew].
func (p Path) RekeyFailed(now time.Time) bool {
	expired := !p.shaken.IsZero() && p.SessionAge(now) >= sessionLife+time.Second // the expiry prompts one more try
	return expired && p.heard.Sub(p.shaken) >= rekeyOverdue
}

// Next returns the endpoint to try after the current one, or zero if there is no other. It cycles through the
// candidates, in order of preference, and the endpoint where the peer was last heard from.
func (p Path) Next(candidates []netip.AddrPort) netip.AddrPort {
	turns := make([]netip.AddrPort, 0, len(candidates)+1)
	for _, c := range append(slices.Clip(candidates), p.good) {
		c = unmapped(c)
		if c.IsValid() && !slices.Contains(turns, c) {
			turns = append(turns, c)
		}
	}
	if len(turns) == 0 {
		return netip.AddrPort{}
	}

	// If the current endpoint is no longer a candidate, Index returns -1, which selects the first one.
	next := turns[(slices.Index(turns, p.at)+1)%len(turns)]
	if next == p.at {
		return netip.AddrPort{}
	}
	return next
}

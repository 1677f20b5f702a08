package tunnel

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/dualstack"
	"weft/mesh"
)

const (
	// moveDelay is the time from the cause of a move to its first verification. A restarted router has its port mapping
	// back by then, and advertises it again. For the same time after a failure, a change of endpoint counts as the
	// result of that failure.
	moveDelay = 10 * time.Second
	// verifyInterval is the interval between two verifications of the wider endpoint. It keeps NAT mappings open.
	verifyInterval = 15 * time.Second
	// settleTime is how long a new endpoint must be wide to replace the remembered one. Probing its MTU takes a while.
	settleTime = 30 * time.Second
	// stableTime is how long a wide path must last until earlier attempts to return to it are forgotten.
	stableTime = 2 * time.Minute
	// maxRounds is how often the new addresses of a peer are tried after it has withdrawn the one in use.
	maxRounds = 3
)

// moveBackoff returns the pause after the nth attempt, counted from 1.
func moveBackoff(n int) time.Duration {
	pauses := [...]time.Duration{15 * time.Second, time.Minute, 4 * time.Minute, 10 * time.Minute}
	return pauses[min(n, len(pauses))-1]
}

// movePlan decides when a working tunnel moves to another endpoint. There are only two reasons:
//
//   - A failure has moved it from a wide path to a narrow one, whose MTU is too low for IPv6. The only candidate is the
//     endpoint that it had before. A path is wide if its MTU is at least dualstack.MinMTU.
//   - The peer has withdrawn the address in use. The candidates are the addresses that it advertises now.
//
// movePlan reads no clock and does no I/O. Nothing of it is stored, so a new router takes each path as it finds it.
type movePlan struct {
	// lag postpones the attempts of one of the two hosts, because simultaneous handshakes cancel each other.
	lag time.Duration

	endpoint   netip.AddrPort // where the tunnel last worked directly
	narrow     bool           // that path is too narrow for IPv6
	failing    bool           // it does not work directly now
	arrivedAt  time.Time      // when the tunnel came to the address of endpoint
	lastFailed time.Time      // when it last did not work directly
	nextVerify time.Time

	wideEndpoint   netip.AddrPort // the endpoint to return to; invalid: none
	returnAttempts int
	lastAttempt    time.Time
	hadUDP         bool // wideEndpoint had answered over UDP before the last attempt

	advertised   []netip.AddrPort // in the peer's last record
	bootNonce    uint64           // that record's boot nonce; 0: none was seen
	release      string
	withdrawn    bool // the peer has withdrawn the address of endpoint
	verifyRounds int  // since the withdrawal
}

// recordFailure records that the tunnel is silent, relayed or without a session.
func (m *movePlan) recordFailure(now time.Time) { m.failing, m.lastFailed = true, now }

// recordWorking records that the tunnel works directly at an endpoint, with the given MTU. It also updates
// wideEndpoint, to which the tunnel returns if a failure moves it to a narrow path, one whose MTU is too low for IPv6.
func (m *movePlan) recordWorking(now time.Time, at netip.AddrPort, mtu int) {
	if at.Addr() != m.endpoint.Addr() {
		afterFailure := m.failing || now.Sub(m.lastFailed) < moveDelay
		// If the tunnel has left the wide endpoint without a failure, the peer has chosen the new path. Moving back
		// would fight that choice.
		if m.endpoint.Addr() == m.wideEndpoint.Addr() && !afterFailure {
			m.wideEndpoint = netip.AddrPort{}
		}
		m.arrivedAt, m.nextVerify, m.withdrawn = now, now.Add(moveDelay+m.lag), false
	}
	m.endpoint, m.narrow, m.failing = at, mtu < dualstack.MinMTU, false

	atWide := at.Addr() == m.wideEndpoint.Addr()
	switch {
	case m.narrow && atWide:
		// The wide path has become narrow itself, so there is nothing to return to.
		m.wideEndpoint = netip.AddrPort{}
	case m.narrow || m.withdrawn:
		// Neither a narrow path nor a withdrawn address is worth remembering.
	case atWide || !m.wideEndpoint.IsValid() || now.Sub(m.arrivedAt) >= settleTime:
		// A new address replaces the remembered one only after settleTime, because its MTU may not be measured yet.
		m.wideEndpoint = at
	}

	// The path has stayed wide for long enough, so the next return starts without a backoff.
	if !m.narrow && now.Sub(m.arrivedAt) >= stableTime {
		m.returnAttempts = 0
	}
}

// recordAdvertised takes the peer's current record, and notices if the operator has withdrawn the address in use.
//
// A change of --advertise-address restarts the router. An address that disappears at any other time, such as a
// deprecated IPv6 address, or with an upgrade, was not withdrawn by the operator and moves nothing.
func (m *movePlan) recordAdvertised(now time.Time, rec mesh.Record, release string) {
	// A record that is full omits its release.
	upgraded := release != m.release && release != "" && m.release != ""
	// The boot nonce changes whenever the peer's router restarts.
	reconfigured := rec.BootNonce != m.bootNonce && !upgraded
	isWithdrawn := func(e netip.AddrPort) bool {
		return reconfigured && hasAddr(m.advertised, e) && !hasAddr(rec.Endpoints, e)
	}

	if isWithdrawn(m.wideEndpoint) {
		m.wideEndpoint = netip.AddrPort{}
	}

	// If the operator changes the addresses again while the tunnel is still at the withdrawn one, the new addresses get
	// their own rounds of verification.
	corrected := m.withdrawn && reconfigured && !slices.Equal(rec.Endpoints, m.advertised)
	switch {
	case hasAddr(rec.Endpoints, m.endpoint):
		m.withdrawn = false
	case isWithdrawn(m.endpoint) || corrected:
		m.withdrawn, m.verifyRounds, m.nextVerify = true, 0, now.Add(moveDelay+m.lag)
	}

	m.advertised, m.bootNonce, m.release = rec.Endpoints, rec.BootNonce, release
}

// hasAddr reports whether one of the endpoints has the IP address of e.
func hasAddr(endpoints []netip.AddrPort, e netip.AddrPort) bool {
	return slices.ContainsFunc(endpoints, func(x netip.AddrPort) bool { return x.Addr().Unmap() == e.Addr() })
}

// wantsReturn reports whether the tunnel works on a narrow path, and has a wide one to return to.
func (m *movePlan) wantsReturn() bool { return !m.failing && m.narrow && m.wideEndpoint.IsValid() }

// startVerification reports whether a round of verification is due and, if so, schedules the next one and returns the
// endpoints to verify, in order of preference. A round has one of two aims: to leave an address that the peer has
// withdrawn, or to return from a narrow path, whose MTU is too low for IPv6, to the wide one that was in use before.
//
// usable are the peer's planned endpoints, and routeMTU returns the tunnel MTU that the local route to an address
// allows, or 0 if there is no route outside the mesh.
func (m *movePlan) startVerification(
	now time.Time, usable []netip.AddrPort, routeMTU func(netip.Addr) int,
) (candidates []netip.AddrPort, due bool) {
	// Leaving takes precedence over returning. Neither applies while the tunnel is failing, because the search for any
	// working path handles that.
	leaving := !m.failing && m.withdrawn && m.verifyRounds < maxRounds
	switch {
	case now.Before(m.nextVerify):
		return nil, false
	case !leaving && m.wantsReturn():
		m.nextVerify = now.Add(verifyInterval)
		// A local route that is too narrow for IPv6 makes the return pointless for now.
		if routeMTU(m.wideEndpoint.Addr()) < dualstack.MinMTU {
			return nil, false
		}
		return []netip.AddrPort{m.wideEndpoint}, true
	case !leaving:
		return nil, false
	}

	// The tunnel is leaving a withdrawn address. Sort the peer's new addresses by whether their routes fit IPv6.
	var wide, narrow []netip.AddrPort
	for _, e := range m.advertised {
		switch mtu := routeMTU(e.Addr()); {
		case mtu == 0 || !slices.Contains(usable, e):
		case mtu < dualstack.MinMTU:
			narrow = append(narrow, e)
		default:
			wide = append(wide, e)
		}
	}
	candidates = wide
	// Narrow paths are candidates only if the operator has left no other choice.
	if len(wide) == 0 {
		candidates = narrow
	}

	// Each round begins with another address, since the first may pass the verification and then fail.
	first := m.verifyRounds % max(len(candidates), 1)
	m.verifyRounds++
	m.nextVerify = now.Add(moveBackoff(m.verifyRounds))
	return slices.Concat(candidates[first:], candidates[:first]), true
}

// roundsExhausted reports whether the tunnel stays at a withdrawn address, because the last round has begun.
func (m *movePlan) roundsExhausted() bool { return m.withdrawn && m.verifyRounds == maxRounds }

// claimAttempt reports whether to move from one endpoint to a verified one now, and counts an attempt to return to the
// wide endpoint. udp is true if the candidate has answered over UDP. An answer over TCP alone does not show that the
// tunnel will work.
func (m *movePlan) claimAttempt(now time.Time, from, to netip.AddrPort, udp bool) bool {
	// The tunnel may have failed or moved during the verification.
	if m.failing || from != m.endpoint {
		return false
	}

	// A move away from a withdrawn address needs no backoff here, because its rounds have one.
	if !m.wantsReturn() || to != m.wideEndpoint {
		return m.withdrawn && slices.Contains(m.advertised, to)
	}

	// Each failed attempt interrupts traffic, so attempts back off. An endpoint that has only now begun to answer over
	// UDP has probably been repaired, and is tried immediately.
	repaired := udp && !m.hadUDP
	if m.returnAttempts > 0 && !repaired && now.Sub(m.lastAttempt) < moveBackoff(m.returnAttempts) {
		return false
	}

	m.returnAttempts++
	m.lastAttempt, m.hadUDP = now, udp
	return true
}

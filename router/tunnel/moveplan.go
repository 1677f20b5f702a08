package tunnel

import (
	"net/netip"
	"slices"
	"time"

	"weft/internal/dualstack"
	"weft/mesh"
)

const (
	// moveDelay is the time from the cause of a move to its first verification. A restarted router has its port
	// mapping back by then, and advertises it again. A change of endpoint counts as the result of a failure for
	// equally long after it.
	moveDelay = 10 * time.Second
	// verifyEvery is the interval between two verifications of the wider endpoint. It keeps NAT mappings open.
	verifyEvery = 15 * time.Second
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
//     endpoint that it had before.
//   - The peer has withdrawn the address in use. The candidates are the addresses that it advertises now.
//
// movePlan reads no clock and does no I/O. Nothing of it is stored, so a new router takes each path as it finds it.
type movePlan struct {
	// lag postpones the attempts of one of the two hosts, because simultaneous handshakes cancel each other.
	lag time.Duration

	at      netip.AddrPort // where the tunnel last worked directly
	narrow  bool           // that path is too narrow for IPv6
	failing bool           // it does not work directly now
	since   time.Time      // when it arrived at that address
	failed  time.Time      // when it last did not work directly
	due     time.Time      // of the next verification

	wide      netip.AddrPort // the endpoint to return to; invalid: none
	attempts  int            // to return there
	attempted time.Time      // the last one
	hadUDP    bool           // the endpoint answered over UDP before the last one

	advertised []netip.AddrPort // in the peer's last record
	boot       uint64           // that record's boot nonce; 0: none was seen
	release    string
	withdrawn  bool // the peer has withdrawn the address of at
	rounds     int  // of verification since then
}

// fails records that the tunnel is silent, relayed or without a session.
func (m *movePlan) fails(now time.Time) { m.failing, m.failed = true, now }

// works records that the tunnel works directly at an endpoint, with the given MTU.
func (m *movePlan) works(now time.Time, at netip.AddrPort, mtu int) {
	if at.Addr() != m.at.Addr() {
		afterFailure := m.failing || now.Sub(m.failed) < moveDelay
		// Without a failure, it is the peer that has chosen this path.
		if m.at.Addr() == m.wide.Addr() && !afterFailure {
			m.wide = netip.AddrPort{}
		}
		m.since, m.due, m.withdrawn = now, now.Add(moveDelay+m.lag), false
	}
	m.at, m.narrow, m.failing = at, mtu < dualstack.MinMTU, false

	atWide := at.Addr() == m.wide.Addr()
	switch {
	case m.narrow && atWide:
		m.wide = netip.AddrPort{}
	case m.narrow || m.withdrawn:
	case atWide || !m.wide.IsValid() || now.Sub(m.since) >= settleTime:
		m.wide = at
	}

	if !m.narrow && now.Sub(m.since) >= stableTime {
		m.attempts = 0
	}
}

// advertises records the peer's current record.
//
// A change of --advertise-address restarts the router. An address that disappears at any other time, such as a
// deprecated IPv6 address, or with an upgrade, was not withdrawn by the operator and moves nothing.
func (m *movePlan) advertises(now time.Time, rec mesh.Record, release string) {
	// A record that is full omits its release.
	upgraded := release != m.release && release != "" && m.release != ""
	reconfigured := rec.BootNonce != m.boot && !upgraded
	withdraws := func(e netip.AddrPort) bool {
		return reconfigured && hasAddr(m.advertised, e) && !hasAddr(rec.Endpoints, e)
	}

	if withdraws(m.wide) {
		m.wide = netip.AddrPort{}
	}

	corrected := m.withdrawn && reconfigured && !slices.Equal(rec.Endpoints, m.advertised)
	switch {
	case hasAddr(rec.Endpoints, m.at):
		m.withdrawn = false
	case withdraws(m.at) || corrected:
		m.withdrawn, m.rounds, m.due = true, 0, now.Add(moveDelay+m.lag)
	}

	m.advertised, m.boot, m.release = rec.Endpoints, rec.BootNonce, release
}

// hasAddr reports whether one of the endpoints has the IP address of e.
func hasAddr(endpoints []netip.AddrPort, e netip.AddrPort) bool {
	return slices.ContainsFunc(endpoints, func(x netip.AddrPort) bool { return x.Addr().Unmap() == e.Addr() })
}

// returning reports whether the tunnel works on a narrow path, and has a wide one to return to.
func (m *movePlan) returning() bool { return !m.failing && m.narrow && m.wide.IsValid() }

// verify returns the endpoints to verify now, in order of preference. usable are the peer's planned endpoints, and
// mtuTo returns the tunnel MTU that the local route to an address allows, or 0 if there is no route outside the mesh.
func (m *movePlan) verify(
	now time.Time, usable []netip.AddrPort, mtuTo func(netip.Addr) int,
) (candidates []netip.AddrPort, due bool) {
	leaving := !m.failing && m.withdrawn && m.rounds < maxRounds
	switch {
	case now.Before(m.due):
		return nil, false
	case !leaving && m.returning():
		m.due = now.Add(verifyEvery)
		if mtuTo(m.wide.Addr()) < dualstack.MinMTU {
			return nil, false
		}
		return []netip.AddrPort{m.wide}, true
	case !leaving:
		return nil, false
	}

	var wide, narrow []netip.AddrPort
	for _, e := range m.advertised {
		switch mtu := mtuTo(e.Addr()); {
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
	first := m.rounds % max(len(candidates), 1)
	m.rounds++
	m.due = now.Add(moveBackoff(m.rounds))
	return slices.Concat(candidates[first:], candidates[:first]), true
}

// exhausted reports whether the tunnel stays at a withdrawn address, because the last round has begun.
func (m *movePlan) exhausted() bool { return m.withdrawn && m.rounds == maxRounds }

// attempt reports whether to move from one endpoint to a verified one now, and if so counts the attempt. udp is true if
// the candidate has answered over UDP. An answer over TCP alone does not show that the tunnel will work.
func (m *movePlan) attempt(now time.Time, from, to netip.AddrPort, udp bool) bool {
	if m.failing || from != m.at {
		return false
	}
	if !m.returning() || to != m.wide {
		return m.withdrawn && slices.Contains(m.advertised, to)
	}

	repaired := udp && !m.hadUDP
	if m.attempts > 0 && !repaired && now.Sub(m.attempted) < moveBackoff(m.attempts) {
		return false
	}

	m.attempts++
	m.attempted, m.hadUDP = now, udp
	return true
}

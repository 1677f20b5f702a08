package relay

import (
	"cmp"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

var localhost = netip.AddrFrom4([4]byte{127, 0, 0, 1})

const (
	// minRelayTimeout is how long the relay in use may be silent before it is given up, unless its RTT calls for
	// longer. Probes are sent every second, so one may be lost.
	minRelayTimeout = 2500 * time.Millisecond
	// wantTimeout is how long probing continues after the last call to Want.
	wantTimeout = 5 * time.Second
	// idleTimeout is how long an unused path stays open. It spans two WireGuard keepalives, which come every 25 s.
	idleTimeout = time.Minute
	// minDrainTime is how long relayed packets are dropped after a switch to a direct path, unless the RTT is longer.
	minDrainTime = 500 * time.Millisecond
	// maxRTT bounds the RTT from which timeouts are derived.
	maxRTT = 8 * time.Second
	// probeBatchSize is how many relays are probed at once. Each refusal triggers a probe of one more.
	probeBatchSize = 8
	// maxObservedEndpoints limits the endpoints kept. Behind a symmetric NAT, each relay observes a different one.
	maxObservedEndpoints = 2 * probeBatchSize
	// maxEndpointsToTry is how many of the latest observed endpoints are tried.
	maxEndpointsToTry = 4
	// endpointHoldTime is the minimum time before a relay may replace the endpoint it reported.
	endpointHoldTime = 10 * time.Second
	// compareInterval is how often other relays are probed while the path is up. One of them takes over if, for
	// switchDelay, the RTT via it stays lower by a quarter and by at least minRTTGain.
	compareInterval = 30 * time.Second
	switchDelay     = 5 * time.Second
	minRTTGain      = 3 * time.Millisecond
)

// relayPath is the path to a host that is not directly reachable. The WireGuard device uses the path's loopback UDP
// port as the host's endpoint.
//
// A path starts down, and probes candidate relays while it is wanted. The first relay to answer brings it up, and stays
// in use until it falls silent, refuses, or is replaced by a much faster one. If none answers, the path uses TCP.
type relayPath struct {
	id       peer.ID // the host at the other end
	loopback *wireguard.Socket

	mu           sync.Mutex    // guards the fields below
	via          peer.ID       // the relay last chosen, id itself over TCP, or zero
	lastReceived time.Time     // when data or a pong last arrived via that relay
	smoothedRTT  time.Duration // moving average via that relay; zero until it is measured
	latestRTT    time.Duration

	faster        fasterRelay
	lastCompared  time.Time // when the last comparison with other relays began
	compareOffset int       // index of the relay with which the next comparison begins

	lastUsed   time.Time // when the device last sent a datagram, or Want was called
	lastWanted time.Time
	observed   []observedEndpoint // oldest first, at most one per relay
	drainStart time.Time          // when the peer last moved to a direct path

	closed     bool      // adoptTCP refuses connections
	up         bool      // the relay answers, or tcp is set; a silent relay is still sent datagrams
	stateSince time.Time // when the search for a relay began or, if tcp is set, when that was adopted
	roundStart time.Time // when the current round of probing all candidates began
	unprobed   []peer.ID // the candidates that remain in that round

	nextDial  time.Time        // the earliest time for another TCP dial
	tcp       Stream           // if not nil, carries the datagrams instead of a relay
	udpRelays map[peer.ID]bool // relays that both hosts reach over UDP; see Relay.introduce
}

// observedEndpoint is a host's endpoint as reported by a relay.
type observedEndpoint struct {
	relay      peer.ID
	addr       netip.AddrPort
	reportedAt time.Time
}

// fasterRelay is a relay that is much faster than the one in use, and the time since which it has been.
type fasterRelay struct {
	id    peer.ID
	since time.Time
}

// onTrial reports whether the relay is still being probed to confirm its lead. The trial expires, so that a relay that
// stops answering does not block other comparisons.
func (r fasterRelay) onTrial(now time.Time) bool { return now.Sub(r.since) < 3*switchDelay }

const (
	// tcpFallbackDelay is the minimum time that relays are probed before using TCP, which is slow on lossy links.
	tcpFallbackDelay = 4 * time.Second
	// tcpDialInterval is both the timeout of a dial and the minimum time between two dials.
	tcpDialInterval = 15 * time.Second
)

func newRelayPath(id peer.ID, now time.Time) (*relayPath, error) {
	local, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		return nil, err
	}
	return &relayPath{id: id, loopback: wireguard.NewSocket(local), lastUsed: now, stateSince: now}, nil
}

func (p *relayPath) endpoint() netip.AddrPort {
	return netip.AddrPortFrom(localhost, p.loopback.Port())
}

// planProbes returns the relays to ping now, and marks the path as down if its relay has stopped answering or is no
// longer a candidate.
//
// A path is wanted while the router keeps calling Relay.Want, which it stops when the host is directly reachable again.
// Only a wanted path is probed. idle reports that the path has been neither wanted nor sent on for idleTimeout.
func (p *relayPath) planProbes(now time.Time, candidates []peer.ID) (relays []peer.ID, idle bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if now.Sub(p.lastUsed) > idleTimeout {
		return nil, true
	}

	// While the path works, ping its relay to notice a failure, and now and then others to find a better one.
	relayAlive := p.relayAliveLocked(now) && slices.Contains(candidates, p.via)
	wanted := now.Sub(p.lastWanted) <= wantTimeout
	if relayAlive && wanted {
		relays = []peer.ID{p.via}
	}
	if relayAlive || p.tcp != nil {
		if wanted {
			relays = append(relays, p.nextAlternativesLocked(now, candidates)...)
		}
		return relays, false
	}

	// Neither a relay nor TCP carries the path. The delay before the TCP fallback counts from when it went down.
	if p.up {
		p.up, p.stateSince = false, now
	}
	if !wanted {
		return nil, false
	}

	// Search in rounds through all candidates, one batch per call, because the nearest ones may all be behind this
	// host's NAT. Calls come once a second, so a round lasts a second for each batch after the first.
	//
	// A relay that refuses to forward makes recordRefusal take one more candidate. That can exhaust a round early, but
	// the next one still waits, which keeps the average near one batch per second. Without refusals, the next round may
	// begin before the last batch has been probed.
	roundDuration := time.Duration((len(candidates)-1)/probeBatchSize) * time.Second
	if now.Sub(p.roundStart) >= roundDuration {
		p.roundStart = now
		p.unprobed = slices.DeleteFunc(slices.Clone(candidates), func(id peer.ID) bool { return id == p.id })
	}
	return p.takeUnprobedLocked(probeBatchSize), false
}

// relayAliveLocked reports whether something has recently arrived via the relay in use.
func (p *relayPath) relayAliveLocked(now time.Time) bool {
	return now.Sub(p.lastReceived) < max(minRelayTimeout, 2*p.smoothedRTT)
}

// nextAlternativesLocked returns the relays to compare with the current transport: the one on trial or, once per
// compareInterval, the next batch of candidates. It rotates through all of them, because a relay that is near this host
// may be far from the other.
func (p *relayPath) nextAlternativesLocked(now time.Time, candidates []peer.ID) []peer.ID {
	if p.faster.onTrial(now) {
		return []peer.ID{p.faster.id}
	}
	if now.Sub(p.lastCompared) < compareInterval {
		return nil
	}

	p.lastCompared = now
	others := slices.DeleteFunc(slices.Clone(candidates), func(id peer.ID) bool { return id == p.via || id == p.id })
	if p.compareOffset >= len(others) {
		p.compareOffset = 0
	}
	others = others[p.compareOffset:]
	p.compareOffset += probeBatchSize
	return others[:min(len(others), probeBatchSize)]
}

// takeUnprobedLocked removes up to n candidates from the current round, and returns them.
func (p *relayPath) takeUnprobedLocked(n int) []peer.ID {
	next := slices.Clip(p.unprobed[:min(n, len(p.unprobed))])
	p.unprobed = p.unprobed[len(next):]
	return next
}

// recordReceived records that data or a pong has arrived via a relay, and decides whether to use that relay. rtt is
// zero for data. It reports whether the path has come up or changed its relay.
func (p *relayPath) recordReceived(now time.Time, via peer.ID, rtt time.Duration) (changed bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	rtt = min(rtt, maxRTT)

	// The first relay to answer is usually the nearest or least loaded. Keep it while it works, unless another one
	// proves much faster.
	relayAlive := p.up && p.relayAliveLocked(now)
	if relayAlive && via != p.via && p.tcp == nil {
		if takesOver := p.trackFasterRelayLocked(now, via, rtt); !takesOver {
			return false
		}
	}

	// TCP is the slowest transport, but a relay is no better if it uses TCP itself. Also wait for a pong, because data
	// shows only that the relay works towards this host.
	if p.tcp != nil && (!p.udpRelays[via] || rtt == 0) {
		return false
	}
	if p.tcp != nil {
		p.tcp.Close()
		p.tcp = nil
	}

	changed = !p.up || via != p.via
	if changed {
		p.smoothedRTT, p.latestRTT = rtt, rtt
		p.faster = fasterRelay{}
	} else if rtt > 0 {
		// The RTT is averaged, so that one late reply does not make a relay slow.
		p.smoothedRTT = cmp.Or(p.smoothedRTT, rtt)
		p.smoothedRTT += (rtt - p.smoothedRTT) / 4
		p.latestRTT = rtt
	}
	p.via, p.lastReceived, p.up = via, now, true
	return changed
}

// trackFasterRelayLocked takes an RTT sample from a relay that is not in use, and starts or ends its trial. It reports
// whether that relay has been much faster for switchDelay, and so should take over. One sample is not enough, because a
// link may be faster for a moment via all relays.
func (p *relayPath) trackFasterRelayLocked(now time.Time, via peer.ID, rtt time.Duration) bool {
	// Data has no RTT. It arrives via another relay if the other host has already switched to that one, so it must not
	// end the trial: this host would then never follow.
	if rtt == 0 {
		return false
	}

	// The average lags when the link becomes faster, so the relay must beat the latest sample too.
	currentRTT := min(p.smoothedRTT, p.latestRTT)
	if rtt >= currentRTT-max(currentRTT/4, minRTTGain) {
		if p.faster.id == via {
			p.faster = fasterRelay{}
		}
		return false
	}

	// The relays of a batch are pinged together, so the first to get here is the fastest. Later ones do not replace it.
	if !p.faster.onTrial(now) {
		p.faster = fasterRelay{via, now}
	}
	return p.faster.id == via && now.Sub(p.faster.since) >= switchDelay
}

// recordRefusal records that a relay does not forward to the host, which takes the path down if it was using that
// relay. If the path is down, it returns the next candidate to probe, if any.
func (p *relayPath) recordRefusal(now time.Time, via peer.ID) []peer.ID {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.via == via {
		p.markDownLocked(now)
	}
	if p.up {
		return nil
	}
	return p.takeUnprobedLocked(1)
}

// markWanted keeps the path probing for another wantTimeout, and reports whether the request is new.
func (p *relayPath) markWanted(now time.Time) (isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	isNew = now.Sub(p.lastWanted) > wantTimeout
	if isNew && !p.up {
		// No relay was probed while the path was unwanted, so that time must not count towards the TCP fallback.
		p.stateSince = now
	}
	p.lastUsed, p.lastWanted = now, now
	return isNew
}

// recordEndpoint records the endpoint that the relay via observed, and reports whether it is new.
func (p *relayPath) recordEndpoint(now time.Time, via peer.ID, addr netip.AddrPort) (isNew bool) {
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.udpRelays == nil {
		p.udpRelays = map[peer.ID]bool{}
	}
	p.udpRelays[via] = true

	// Keep one endpoint per relay: a relay in the host's own network sees a private address, and one outside sees that
	// of the NAT. Each new endpoint starts a search for a direct path, so a relay may change its report only once per
	// endpointHoldTime.
	isNew = !slices.ContainsFunc(p.observed, func(e observedEndpoint) bool { return e.addr == addr })
	if i := slices.IndexFunc(p.observed, func(e observedEndpoint) bool { return e.relay == via }); i >= 0 {
		if p.observed[i].addr == addr || now.Sub(p.observed[i].reportedAt) < endpointHoldTime {
			return false
		}
		p.observed = slices.Delete(p.observed, i, i+1)
	}

	p.observed = append(p.observed, observedEndpoint{via, addr, now})
	p.observed = p.observed[max(0, len(p.observed)-maxObservedEndpoints):]
	return isNew
}

// startDraining records that the peer is moving to a direct path. See [Relay.Leave].
func (p *relayPath) startDraining(now time.Time) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.drainStart = now
}

// isDraining reports whether relayed packets from before the move to a direct path may still be in flight.
func (p *relayPath) isDraining(now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return now.Sub(p.drainStart) < max(minDrainTime, p.smoothedRTT)
}

// markUsed restarts the idle timeout, and returns where to send datagrams: over tcp if it is not nil, and otherwise via
// the relay.
func (p *relayPath) markUsed(now time.Time) (via peer.ID, tcp Stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.lastUsed = now
	return p.via, p.tcp
}

// claimTCPDial reports whether the caller should dial the host over TCP, because the path is wanted and no relay has
// answered in time. If so, it grants no other dial for tcpDialInterval. relayRTT is the RTT to the most distant relay.
func (p *relayPath) claimTCPDial(now time.Time, relayRTT time.Duration) bool {
	p.mu.Lock()
	defer p.mu.Unlock()

	// A ping via a relay that is equally far from both hosts takes twice relayRTT. Leave time for two of them.
	delay := max(tcpFallbackDelay, 4*relayRTT)
	if p.up || p.tcp != nil || now.Sub(p.lastWanted) > wantTimeout || now.Sub(p.stateSince) < delay ||
		now.Before(p.nextDial) {
		return false
	}
	p.nextDial = now.Add(tcpDialInterval)
	return true
}

// adoptTCP switches the path to tcp, and returns the connection that the caller must close: the previous one, if any,
// or tcp itself if it is rejected.
func (p *relayPath) adoptTCP(now time.Time, tcp Stream, dialedByLowerID bool) (redundant Stream) {
	p.mu.Lock()
	defer p.mu.Unlock()

	// If both hosts dial at once, they must keep the same connection, or each would close the one that the other uses.
	// The one dialed by the lower ID wins. A connection that comes at least tcpFallbackDelay later always wins, because
	// it means that the other host has lost the old one.
	if p.tcp != nil && !dialedByLowerID && now.Sub(p.stateSince) < tcpFallbackDelay {
		return tcp
	}
	// The path was closed during the dial, so nothing would close the connection later.
	if p.closed {
		return tcp
	}
	redundant = p.tcp
	p.setTCPLocked(now, tcp)
	return redundant
}

// setTCPLocked brings the path up over tcp, or takes it down if tcp is nil. Either way, it forgets the relay.
func (p *relayPath) setTCPLocked(now time.Time, tcp Stream) {
	p.tcp = tcp
	p.markDownLocked(now)
	if tcp != nil {
		p.up = true
		p.via = p.id
		p.udpRelays = nil
	}
}

// markDownLocked forgets the relay in use, and restarts the delay before the TCP fallback.
func (p *relayPath) markDownLocked(now time.Time) {
	p.up = false
	p.via = peer.ID{}
	p.lastReceived = time.Time{}
	p.stateSince = now
}

// clearTCP takes the path down after tcp has ended, unless a relay or a newer connection has replaced it.
func (p *relayPath) clearTCP(now time.Time, tcp Stream) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.tcp == tcp {
		p.setTCPLocked(now, nil)
	}
}

func (p *relayPath) close() {
	p.loopback.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.tcp != nil {
		// Closing makes serveTCP return.
		p.tcp.Close()
	}
}

// state returns the relay last chosen, the latest distinct observed endpoints, and whether the path is up.
func (p *relayPath) state() (via peer.ID, endpoints []netip.AddrPort, up bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, e := range slices.Backward(p.observed) {
		if len(endpoints) < maxEndpointsToTry && !slices.Contains(endpoints, e.addr) {
			endpoints = append(endpoints, e.addr)
		}
	}
	return p.via, endpoints, p.up
}

package dns

import (
	"context"
	"crypto/rand"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"time"

	miekg "github.com/miekg/dns"

	"weft/internal/prefixes"
)

const (
	// probeTimeout allows for a server behind a route whose gateway is 2 s away, and for its query back.
	probeTimeout = 5 * time.Second
	// probeInterval is the time between a conclusive probe and the next.
	probeInterval = time.Minute
)

// loopDetector detects forwarding loops, such as a local dnsmasq that forwards to this server. It queries each
// upstream server for a random name. If that query arrives here, the server is skipped until it resolves a
// probe without looping.
//
// A server is probed when first seen, every minute, and after a query that no server answered. An
// inconclusive probe is repeated at the next query. Split DNS servers are probed with a name in their domain,
// since they may forward other names elsewhere. Only servers that could reach this one are probed; see
// [couldLoopBack].
type loopDetector struct {
	log *slog.Logger

	mu            sync.Mutex // guards the fields below
	pendingByName map[string]*probe
	states        map[probeTarget]*probeState
}

// probeTarget is a server and the domain that is forwarded to it.
type probeTarget struct {
	domain string // lower case, with the trailing dot
	server netip.AddrPort
}

// probe is a probe query in flight.
type probe struct {
	probeTarget
	looped bool // the query arrived at this server
}

// probeState is the probe state of a server.
type probeState struct {
	dueAt    time.Time // time of the next probe
	inFlight bool
	isLoop   bool
}

func newLoopDetector(log *slog.Logger) *loopDetector {
	return &loopDetector{log: log, pendingByName: map[string]*probe{}, states: map[probeTarget]*probeState{}}
}

// selectServers returns a domain's servers except those that loop. It also returns the servers that are due for a
// probe, and marks them as in flight, so the caller must pass each to runProbe.
func (l *loopDetector) selectServers(
	domain string, servers []netip.AddrPort,
) (usable []netip.AddrPort, due []probeTarget) {
	now := time.Now()
	l.mu.Lock()
	defer l.mu.Unlock()

	for _, s := range servers {
		target := probeTarget{domain, s}
		state := l.stateLocked(target)
		if !state.inFlight && !now.Before(state.dueAt) {
			state.inFlight = true
			due = append(due, target)
		}
		if !state.isLoop {
			usable = append(usable, s)
		}
	}
	return usable, due
}

func (l *loopDetector) stateLocked(target probeTarget) *probeState {
	p := l.states[target]
	if p == nil {
		// Servers are never removed one by one, so this bounds the map on a host that keeps changing networks.
		if len(l.states) > 1000 {
			clear(l.states)
		}
		p = new(probeState)
		l.states[target] = p
	}
	return p
}

// makeProbesDue makes all servers due for a probe.
func (l *loopDetector) makeProbesDue() {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.states {
		p.dueAt = time.Time{}
	}
}

// runProbe queries a server for a unique name, and records whether that query comes back to this server, which
// catchProbe detects. dial must be the one that forwarded queries use.
func (l *loopDetector) runProbe(ctx context.Context, dial dialer, target probeTarget) {
	var nonce [16]byte
	rand.Read(nonce[:])
	name := fmt.Sprintf("%x.%x.%s", nonce[:8], nonce[8:], strings.TrimPrefix(target.domain, "."))
	pending := &probe{probeTarget: target}

	l.mu.Lock()
	l.pendingByName[name] = pending
	l.mu.Unlock()

	// A server that cannot reach this one passes without a query.
	answered, resolved := true, true
	if couldLoopBack(target.server.Addr()) {
		ctx, cancel := context.WithTimeout(ctx, probeTimeout)
		defer cancel()
		q := new(miekg.Msg).SetQuestion(name, miekg.TypeHINFO)
		packed, err := q.Pack()
		var reply *miekg.Msg
		if err == nil {
			reply, err = dial.exchangeUDP(ctx, target.server, q, packed)
		}
		answered = err == nil
		// SERVFAIL does not prove that a loop has ended: the other server may have detected it too. If both
		// took that for recovery, they would restore the loop.
		resolved = answered && reply.Rcode != miekg.RcodeServerFailure
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	delete(l.pendingByName, name)

	state := l.stateLocked(target)
	stillLoops := state.isLoop && !resolved
	state.isLoop = pending.looped || stillLoops
	state.inFlight = false
	// A probe that has neither been answered nor come back proves nothing, so the server stays due for another.
	state.dueAt = time.Time{}
	if answered || pending.looped {
		state.dueAt = time.Now().Add(probeInterval)
	}
}

// couldLoopBack reports whether a server at this address could reach this one, which listens on private addresses.
func couldLoopBack(a netip.Addr) bool {
	return prefixes.IsPrivate(a) || a.IsLoopback() || a.IsLinkLocalUnicast() || isLocal(a)
}

// isLocal reports whether an address is one of this host's.
func isLocal(a netip.Addr) bool {
	ifs, err := net.InterfaceAddrs()
	if err != nil {
		return false
	}
	return slices.ContainsFunc(ifs, func(i net.Addr) bool {
		p, err := netip.ParsePrefix(i.String())
		return err == nil && p.Addr().Unmap() == a.WithZone("")
	})
}

// catchProbe reports whether q is one of the probes, and if so marks its server as looping.
func (l *loopDetector) catchProbe(q miekg.Question) bool {
	// All probes have this rare type, so ordinary queries take no lock.
	if q.Qtype != miekg.TypeHINFO {
		return false
	}

	l.mu.Lock()
	defer l.mu.Unlock()
	p := l.pendingByName[strings.ToLower(q.Name)]
	if p == nil {
		return false
	}

	// Skip the server from now on, without waiting for the probe to end. The error is logged once per loop.
	p.looped = true
	if s := l.stateLocked(p.probeTarget); !s.isLoop {
		s.isLoop = true
		l.log.Error("skipping an upstream DNS server that forwards queries back to this one; "+
			"choose other servers with --dns-upstream or --dns-forward",
			"server", p.server, "domain", p.domain)
	}
	return true
}

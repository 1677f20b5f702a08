package dns

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"sync/atomic"
	"testing"
	"time"

	miekg "github.com/miekg/dns"
)

// If two servers use each other as upstream, a query goes around the loop only once and then terminates.
func TestForwardingLoopIsDetected(t *testing.T) {
	one := newServer(t, Options{FallbackTimeout: 2 * time.Second, Upstream: []netip.AddrPort{netip.MustParseAddrPort("127.0.0.1:9")}})
	oneAddr := netip.MustParseAddrPort(listen(t, one))
	two := newServer(t, Options{FallbackTimeout: 2 * time.Second, Upstream: []netip.AddrPort{oneAddr}})
	one.upstream.fixed = []netip.AddrPort{netip.MustParseAddrPort(listen(t, two))}
	run(t, one)
	run(t, two)

	if m := ask(t, "udp", oneAddr.String(), question("www.example.com.", miekg.TypeA)); m.Rcode == miekg.RcodeSuccess {
		t.Errorf("reply with a forwarding loop = %v, want a failure", m)
	}
	if one.Counters().Forwarded > 30 || two.Counters().Forwarded > 30 {
		t.Errorf("the query looped between the servers: %+v %+v", one.Counters(), two.Counters())
	}

	// One server's probe comes back to it and reveals the loop. From then on, that server has no upstream.
	found := func() (n int) {
		for _, s := range []*Server{one, two} {
			for _, p := range knownLoops(s) {
				if p.isLoop {
					n++
				}
			}
		}
		return n
	}
	await(t, "the loop is found", func() bool { return found() > 0 })
	if m := ask(t, "udp", oneAddr.String(), question("other.", miekg.TypeA)); m.Rcode != miekg.RcodeNameError {
		t.Errorf("reply without a usable upstream server = %v, want NXDOMAIN", m)
	}
}

// knownLoops returns what a server knows about its upstream servers.
func knownLoops(s *Server) map[probeTarget]probeState {
	l := s.resolver.loops
	l.mu.Lock()
	defer l.mu.Unlock()
	out := map[probeTarget]probeState{}
	for a, p := range l.states {
		out[a] = *p
	}
	return out
}

// An upstream server that works at first and then starts forwarding to us is detected when it stops answering. It is
// used again once the loop is gone.
func TestTransientForwardingLoop(t *testing.T) {
	var s *Server
	var addr string
	var asksUs atomic.Bool
	live := answering("203.0.113.1", 60)
	up := serving(t, func(q *miekg.Msg) *miekg.Msg {
		if !asksUs.Load() {
			return live(q)
		}
		c := miekg.Client{Timeout: 30 * time.Second}
		m, _, err := c.Exchange(q, addr)
		if err != nil {
			return nil
		}
		return m
	})
	s, addr = start(t, Options{Upstream: []netip.AddrPort{up}, FallbackTimeout: 300 * time.Millisecond})

	if m := ask(t, "udp", addr, question("www.example.com.", miekg.TypeA)); len(m.Answer) != 1 {
		t.Fatalf("reply despite a transient loop = %v, want one answer", m)
	}
	await(t, "it was probed", func() bool {
		p := knownLoops(s)[probeTarget{".", up}]
		return !p.inFlight && time.Now().Before(p.dueAt)
	})

	asksUs.Store(true)
	if m := ask(t, "udp", addr, question("other.example.com.", miekg.TypeA)); m.Rcode != miekg.RcodeServerFailure {
		t.Errorf("reply with a forwarding loop = %v, want SERVFAIL", m)
	}
	await(t, "the loop is found", func() bool { return knownLoops(s)[probeTarget{".", up}].isLoop })
	if m := ask(t, "udp", addr, question("other.", miekg.TypeA)); m.Rcode != miekg.RcodeNameError {
		t.Errorf("reply without a usable upstream server = %v, want NXDOMAIN", m)
	}

	asksUs.Store(false)
	await(t, "the probe ends", func() bool { return !knownLoops(s)[probeTarget{".", up}].inFlight })
	s.resolver.loops.mu.Lock()
	s.resolver.loops.states[probeTarget{".", up}].dueAt = time.Now() // a minute later
	s.resolver.loops.mu.Unlock()
	n := 0
	await(t, "it is asked again", func() bool {
		n++
		return len(ask(t, "udp", addr, question(fmt.Sprintf("again%d.example.com.", n), miekg.TypeA)).Answer) == 1
	})
}

// A server that forwards only a split domain back to us is detected, and is still used for other names.
func TestForwardingLoopInSplitDomain(t *testing.T) {
	// The server already probes while it starts.
	var to atomic.Pointer[string]
	live := answering("203.0.113.1", 60)
	up := serving(t, func(q *miekg.Msg) *miekg.Msg {
		if !miekg.IsSubDomain("corp.example.", q.Question[0].Name) {
			return live(q)
		}
		back := to.Load()
		if back == nil {
			return nil
		}
		c := miekg.Client{Timeout: 30 * time.Second}
		m, _, err := c.Exchange(q, *back)
		if err != nil {
			return nil
		}
		return m
	})
	s, addr := start(t, Options{Upstream: []netip.AddrPort{up}, Forward: map[string][]netip.AddrPort{"Corp.example": {up}}, FallbackTimeout: 300 * time.Millisecond})
	to.Store(&addr)

	if m := ask(t, "udp", addr, question("a.corp.example.", miekg.TypeA)); m.Rcode != miekg.RcodeServerFailure {
		t.Errorf("reply with a forwarding loop = %v, want SERVFAIL", m)
	}
	await(t, "the loop is found", func() bool { return knownLoops(s)[probeTarget{"corp.example.", up}].isLoop })

	if m := ask(t, "udp", addr, question("www.example.", miekg.TypeA)); len(m.Answer) != 1 {
		t.Errorf("reply for a name outside the looping domain = %v, want one answer", m)
	}
}

// A probe without a result is repeated immediately, and an answered probe only after a delay.
func TestLostLoopProbesAreRetried(t *testing.T) {
	answers := serving(t, func(q *miekg.Msg) *miekg.Msg { return new(miekg.Msg).SetRcode(q, miekg.RcodeNameError) })
	l := newLoopDetector(slog.New(slog.DiscardHandler))
	due := func() bool {
		good, probe := l.selectServers(".", []netip.AddrPort{answers})
		if len(good) != 1 {
			t.Error("excluded a server that does not loop")
		}
		return len(probe) == 1
	}

	over, cancel := context.WithCancel(t.Context())
	cancel()
	for _, step := range []struct {
		ctx  context.Context // of an earlier probe, or nil if there was none
		want bool
	}{{nil, true}, {nil, false}, {over, true}, {t.Context(), false}} {
		if step.ctx != nil {
			l.runProbe(step.ctx, dialFromHost, probeTarget{".", answers})
		}
		if got := due(); got != step.want {
			t.Errorf("step %+v: probe due = %v, want %v", step, got, step.want)
		}
	}

	l.makeProbesDue()
	if !due() {
		t.Error("no probe is due although no server answers")
	}

	// A lost probe does not prove that a loop is gone, but an answer does.
	isLoop := func() bool { return l.states[probeTarget{".", answers}].isLoop }
	l.states[probeTarget{".", answers}].isLoop = true
	l.runProbe(over, dialFromHost, probeTarget{".", answers})
	if !isLoop() {
		t.Error("a lost probe cleared the loop finding")
	}

	fails := probeTarget{".", serving(t, func(q *miekg.Msg) *miekg.Msg {
		return new(miekg.Msg).SetRcode(q, miekg.RcodeServerFailure)
	})}
	l.states[fails] = &probeState{isLoop: true}
	l.runProbe(t.Context(), dialFromHost, fails)
	if !l.states[fails].isLoop {
		t.Error("SERVFAIL from a server that skips this one cleared the loop finding")
	}

	l.runProbe(t.Context(), dialFromHost, probeTarget{".", answers})
	if isLoop() {
		t.Error("a server that answers is still marked as a loop")
	}

	for a, want := range map[string]bool{
		"127.0.0.53":      true,
		"10.0.0.1":        true,
		"100.100.100.100": true,
		"fe80::1%lo":      true,
		"fd00::1":         true,
		"198.51.100.1":    false,
		"2001:db8::1":     false,
	} {
		if got := couldLoopBack(netip.MustParseAddr(a)); got != want {
			t.Errorf("nearby(%s) = %v, want %v", a, got, want)
		}
	}
}

// The probe of a server behind a route takes that route, like the queries, and not the host's default route.
func TestLoopProbeUsesForwardDialer(t *testing.T) {
	var direct, routed atomic.Bool
	server := func(probed *atomic.Bool) netip.AddrPort {
		return serving(t, func(q *miekg.Msg) *miekg.Msg {
			if q.Question[0].Qtype == miekg.TypeHINFO && miekg.IsSubDomain("corp.example.", q.Question[0].Name) {
				probed.Store(true)
			}
			return new(miekg.Msg).SetRcode(q, miekg.RcodeNameError)
		})
	}
	byDefault, byRoute := server(&direct), server(&routed)
	_, addr := start(t, Options{
		Upstream: []netip.AddrPort{byDefault},
		Forward:  map[string][]netip.AddrPort{"corp.example": {byDefault}},
		DialForward: func(ctx context.Context, network string, _ netip.AddrPort) (net.Conn, error) {
			return dialFromHost(ctx, network, byRoute)
		},
	})

	ask(t, "udp", addr, question("a.corp.example.", miekg.TypeA))
	await(t, "the server is probed", func() bool { return direct.Load() || routed.Load() })
	if direct.Load() {
		t.Error("the probe bypassed the route")
	}
}

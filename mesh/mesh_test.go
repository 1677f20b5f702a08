package mesh

import (
	"context"
	"errors"
	"io"
	"log/slog"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"

	"weft/internal/stringers"
	"weft/internal/wait"
	"weft/mesh/oplog"
	"weft/mesh/secret"
	"weft/mesh/session"
	"weft/peer"
)

func TestLiveness(t *testing.T) {
	for _, tc := range []struct {
		name string
		s    evidence
		want Liveness
	}{
		{"known from disk", evidence{}, Unseen},
		{"known from disk, with tunnel traffic", evidence{tunnelHeard: true}, Unseen},
		{"in gossip", evidence{liveInstances: 1, seenInGossip: true}, Alive},
		{"previous instance dead, new one alive", evidence{liveInstances: 1, seenInGossip: true, tunnelHeard: true, tunnelSilence: time.Hour}, Alive},
		{"dead in gossip, traffic a moment ago", evidence{seenInGossip: true, tunnelHeard: true, tunnelSilence: tunnelGrace - 1}, Alive},
		{"dead in gossip, silent", evidence{seenInGossip: true, tunnelHeard: true, tunnelSilence: tunnelGrace}, Failed},
		{"dead in gossip, never any traffic", evidence{seenInGossip: true}, Failed},
		{"stopped, gossip is late", evidence{stopped: true, liveInstances: 1, seenInGossip: true}, Stopped},
		{"stopped before this start", evidence{stopped: true}, Stopped},
	} {
		if got := tc.s.liveness(); got != tc.want {
			t.Errorf("%s: %v, want %v", tc.name, got, tc.want)
		}
	}
}

func TestParseTarget(t *testing.T) {
	for in, want := range map[string]string{
		"host1":           "host1:6783",
		"host1:7000":      "host1:7000",
		"192.0.2.1":       "192.0.2.1:6783",
		"2001:db8::1":     "[2001:db8::1]:6783",
		"[2001:db8::1]":   "[2001:db8::1]:6783",
		"[2001:db8::1]:1": "[2001:db8::1]:1",
		"fe80::1%eth0.5":  "[fe80::1%eth0.5]:6783",
		"fe80::1%br+lan":  "[fe80::1%br+lan]:6783",
		"fe80::1%eth0]":   "[fe80::1%eth0]]:6783", // a stored typo must not stop the router
		"":                "",
		"host1:":          "",
		"host1:0":         "",
		"host1:70000":     "",
		"a b":             "",
		":6783":           "",
		"[::1":            "",
		"a/b":             "",
	} {
		got, err := parseTarget(in, DefaultPort)
		if got != want || (err == nil) != (want != "") {
			t.Errorf("%q: %q, %v; want %q", in, got, err, want)
		}
	}
}

func TestBackoff(t *testing.T) {
	now := time.Now()
	tg := &target{}
	var last time.Duration
	for i := range 12 {
		tg.recordAttempt(peer.ID{}, io.EOF, now)
		wait := tg.nextDial.Sub(now)
		if full := min(backoffMin<<i, backoffMax); wait > backoffMax || wait < full*3/4 {
			t.Errorf("try %d waits %v, want about %v", i, wait, full)
		}
		last = wait
	}
	if last < backoffMax*3/4 || tg.state != TargetRetrying {
		t.Errorf("the last wait is %v in state %s, want the maximum and retrying", last, tg.state)
	}

	tg.recordAttempt(peer.ID{1}, nil, now)
	tg.markLost(now)
	if tg.state != TargetFailed || !tg.nextDial.Equal(now) {
		t.Errorf("target after a loss = %+v, want failed and due immediately", tg)
	}

	tg.recordAttempt(peer.ID{}, io.EOF, now)
	if tg.state != TargetFailed || tg.peer != (peer.ID{1}) || tg.nextDial.Sub(now) > 2*backoffMin {
		t.Errorf("target after an error = %+v, want failed, the same peer and a short backoff", tg)
	}

	// A target that was reached before is retried as often as any known host.
	for range 12 {
		tg.recordAttempt(peer.ID{}, io.EOF, now)
		if tg.nextDial.Sub(now) > redialInterval {
			t.Errorf("a previously reached target waits %v", tg.nextDial.Sub(now))
		}
	}
}

func TestRateLimit(t *testing.T) {
	limiter := newRateLimit(joinBurst, joinsPerSecond)
	now := time.Now()
	allowed := func(a string, n int) (k int) {
		for range n {
			if limiter.allow(rateLimitKey(netip.MustParseAddr(a), false), now) {
				k++
			}
		}
		return k
	}

	if k := allowed("192.0.2.1", 100); k != joinBurst {
		t.Errorf("a burst allowed %d joins, want %d", k, joinBurst)
	}
	if k := allowed("2001:db8::1", 20) + allowed("2001:db8::2", 20); k != joinBurst {
		t.Errorf("a /64 has a burst of %d", k)
	}
	if k := allowed("192.0.2.2", 1); k != 1 {
		t.Error("one source blocks another")
	}

	now = now.Add(time.Second)
	if k := allowed("192.0.2.1", 100); k != joinsPerSecond {
		t.Errorf("a second allowed %d joins, want %d", k, joinsPerSecond)
	}

	for i := range 3 * maxSources {
		limiter.allow(netip.AddrFrom4([4]byte{10, byte(i >> 16), byte(i >> 8), byte(i)}), now)
	}
	if len(limiter.sources) > maxSources {
		t.Errorf("%d sources are remembered", len(limiter.sources))
	}
}

// The subtests are steps, each of which starts from the state that the earlier ones left.
func TestNotices(t *testing.T) {
	n := make(notices)
	now := time.Now()

	t.Run("set reports changes", func(t *testing.T) {
		if !n.set("a", "one", now) {
			t.Error("set = false for the first notice, want true")
		}
		if n.set("a", "one", now.Add(time.Minute)) {
			t.Error("set = true for a repeated notice, want false")
		}
		if !n.set("b", "two", now.Add(time.Second)) {
			t.Error("set = false for another notice, want true")
		}
		if got := stringers.Strings(n.list()); !slices.Equal(got, []string{"one", "two"}) {
			t.Errorf("texts = %q, want one and two", got)
		}
	})

	t.Run("refreshed notice outlives the other", func(t *testing.T) {
		if !n.expire(now.Add(noticeAge + 30*time.Second)) {
			t.Error("expire = false, want true")
		}
		if len(n) != 1 {
			t.Errorf("notices = %+v, want one", n)
		}
	})

	t.Run("limit", func(t *testing.T) {
		for i := range 3 * maxNotices {
			n.set(string(rune('c'+i)), "x", now.Add(time.Duration(i)))
		}
		if len(n) != maxNotices {
			t.Errorf("kept %d notices, want %d", len(n), maxNotices)
		}
	})
}

func TestInvalidOptionsAreRejected(t *testing.T) {
	_, err := New(Options{Port: 70000})
	for _, want := range []string{"identity is missing", "secret is missing", "store is missing", "tunnel is missing", "port 70000"} {
		if err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%v lacks %q", err, want)
		}
	}
}

func TestSetGenesis(t *testing.T) {
	m := quietMesh(t, secret.New())
	f := Genesis{Creator: m.id, Nonce: 1, Range: pfx("10.32.0.0/12")}
	if err := errors.Join(m.bootstrapper.setGenesis(f), m.bootstrapper.setGenesis(f)); err != nil || m.State().Genesis != f {
		t.Errorf("setting the same founding twice returned %v, want it stored", err)
	}
	f.Nonce = 2
	if err := m.bootstrapper.setGenesis(f); err == nil {
		t.Error("a host can be in two meshes")
	}
}

// This test runs a few scenarios in real time, for the race detector and to find goroutine leaks.
func TestThreeHostsInRealTime(t *testing.T) {
	defer goleak.VerifyNone(t, goleak.IgnoreCurrent(),
		// memberlist's own goroutines exit when their timers expire.
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).checkBroadcastQueueDepth"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).handleConn"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probe"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).probeNode.func3"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).pushPullTrigger"),
		goleak.IgnoreAnyFunction("github.com/hashicorp/memberlist.(*Memberlist).handleIndirectPing.func2"))
	w := newWorld(t)
	w.sleep = time.Sleep
	defer func() {
		for _, b := range w.boxes {
			b.quit()
		}
	}()

	a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
	a.found()
	b.join(a)
	c.join(b)
	w.within(10*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

	a.append("web", "db")
	w.within(5*time.Second, "the names everywhere", func() bool { return len(c.names(a)) == 2 && len(b.names(a)) == 2 })
	if _, err := c.mesh.Call(t.Context(), a.id.ID(), "say", []byte("hello")); err != nil {
		t.Error(err)
	}

	b.kill()
	b.launch()
	w.within(10*time.Second, "back", func() bool { return oneMesh(a, b, c) })

	c.stop()
	w.within(5*time.Second, "left", func() bool { return a.sees(c) == Stopped && b.sees(c) == Stopped })
}

func TestInvalidCallsFail(t *testing.T) {
	m := quietMesh(t, secret.New())
	if _, err := m.Call(t.Context(), peer.ID{1}, "x", make([]byte, maxBody+1)); !errors.Is(err, session.ErrTooBig) {
		t.Errorf("Call with an oversized body returned %v, want ErrTooBig", err)
	}
	if _, err := m.Call(t.Context(), peer.ID{1}, "x", nil); err == nil || !strings.Contains(err.Error(), "unknown host") {
		t.Errorf("Call to an unknown host returned %v, want \"unknown host\"", err)
	}
	if _, err := m.Call(t.Context(), m.id, "x", nil); err == nil {
		t.Error("a call to oneself without a handler succeeds")
	}
}

// If the caller disconnects, the handler's context is cancelled.
func TestCallerDisconnectCancelsHandler(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		begun, ended := make(chan struct{}), make(chan struct{})
		a.found(func(o *Options) {
			o.Handle = func(ctx context.Context, _ peer.ID, _ string, _ []byte) ([]byte, error) {
				close(begun)
				<-ctx.Done()
				close(ended)
				return nil, ctx.Err()
			}
		})
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		ctx, cancel := context.WithCancel(t.Context())
		go func() {
			<-begun
			cancel()
		}()
		if _, err := b.mesh.Call(ctx, a.id.ID(), "wait", nil); !errors.Is(err, context.Canceled) {
			t.Errorf("the cancelled call returned %v, want context.Canceled", err)
		}
		<-ended
	})
}

// Unauthenticated connections are limited in number and rate, and a legitimate host can still join.
func TestUnauthenticatedConnectionsAreLimited(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		stranger := w.net.Host("stranger", netip.MustParseAddr("192.168.48.200"))
		a.found()
		advance(time.Second)
		at := netip.MustParseAddrPort(a.target())

		for range 100 {
			c, err := stranger.Dial(t.Context(), at)
			if err != nil {
				continue
			}
			defer c.Close()
			_, _ = c.Write([]byte("GET / HTTP/1.1\r\n\r\n"))
		}

		b.join(a)
		w.within(2*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		n := a.mesh.Counters()
		if n["join_refused_rate"] == 0 {
			t.Errorf("no join was refused by the rate limit: %v", n)
		}
		if failed := n["join_failed"]; failed == 0 || failed > joinBurst+5 {
			t.Errorf("join_failed = %d, want 1 to %d", failed, joinBurst+5)
		}
		if notices := noticeTexts(a.mesh.State()); len(notices) != 0 {
			t.Errorf("notices = %q, want none", notices)
		}
	})
}

func TestPortInUse(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		ln, err := a.host.Listen(t.Context(), netip.MustParseAddrPort("[::]:6783"))
		if err != nil {
			t.Fatal(err)
		}
		defer ln.Close()
		m, err := New(Options{
			Identity:  a.id,
			Secret:    a.secret,
			Store:     a.disk,
			Tunnel:    a,
			Network:   a.host,
			Endpoints: func() []netip.AddrPort { return nil },
			Log:       slog.New(slog.DiscardHandler),
		})
		if err != nil {
			t.Fatal(err)
		}

		if err := m.Run(t.Context()); err == nil || !strings.Contains(err.Error(), "TCP port 6783 is in use") {
			t.Errorf("Run returned %v, want an error that the port is in use", err)
		}
	})
}

// With real sockets, a control address can be bound before it is assigned to an interface.
func TestHostNetwork(t *testing.T) {
	n := hostNetwork{}
	control := netip.AddrPortFrom(peer.ControlAddr([5]byte{1, 2, 3, 4, 5}, peer.ID{1}), 0)
	ln, err := n.Listen(t.Context(), control)
	if err != nil {
		t.Fatalf("listen on %v: %v", control, err)
	}
	_ = ln.Close()
	pc, err := n.ListenPacket(t.Context(), control)
	if err != nil {
		t.Fatalf("listen on %v: %v", control, err)
	}
	_ = pc.Close()

	ln, err = n.Listen(t.Context(), netip.MustParseAddrPort("127.0.0.1:0"))
	if err != nil {
		t.Fatal(err)
	}
	addr := session.AddrPortOf(ln.Addr())
	c, err := n.Dial(t.Context(), addr)
	if err != nil {
		t.Fatal(err)
	}
	_ = c.Close()
	_ = ln.Close()
	if _, err = n.Dial(t.Context(), addr); reasonOf(err) != Unreachable || !strings.Contains(dialError(err).Error(), "nothing listens there") {
		t.Errorf("dial a closed port: %v", err)
	}

	if as, err := n.Resolve(t.Context(), "192.0.2.1"); err != nil || len(as) != 1 {
		t.Errorf("Resolve of a literal address = %v, %v; want one address", as, err)
	}
}

// injectTwinEpoch sends a host a higher epoch of its own oplog.
func injectTwinEpoch(t *testing.T, m *Mesh) {
	t.Helper()
	if _, err := m.logs.merge(logAuthor{m.opts.Identity, m.opts.Secret}.epoch(t, m.logs.own.Epoch()+1<<32, 1, 0), gossipFrom(peer.ID{1})); err != nil {
		t.Fatal(err)
	}
}

// While a host waits to open the next epoch, it still updates its record.
func TestRecordUpdatesDuringRecoveryBackoff(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a := w.box("host1")
		a.found()
		advance(time.Second)
		for range oplog.FreeRecoveries {
			injectTwinEpoch(t, a.mesh)
			advance(time.Second)
		}
		epoch := a.mesh.logs.own.Epoch()
		injectTwinEpoch(t, a.mesh)
		wait.Signal(a.mesh.logs.epochRequests)
		advance(time.Second)

		a.addr = netip.MustParseAddr("192.168.48.99")
		a.mesh.Refresh()
		own := func() Record { h, _ := a.mesh.State().Host(a.id.ID()); return h.Record }
		w.within(oplog.RecoveryPause/2, "the new endpoint in the record", func() bool {
			return len(own().Endpoints) == 1 && own().Endpoints[0].Addr() == a.addr
		})
		if own().Epoch != epoch {
			t.Error("the new epoch did not wait")
		}

		w.within(2*oplog.RecoveryPause, "the new epoch", func() bool { return own().Epoch > epoch })
	})
}

// Datagrams from this host's own control address come from a local process rather than through a tunnel. They are
// dropped, and are not counted against any member.
func TestLocalDatagramsAreDropped(t *testing.T) {
	m := quietMesh(t, secret.New())
	here := m.controlAddr(m.id)
	for range 10_000 {
		if m.gossip.dispatchDatagram(here, []byte{gossipMagic, gossipDirect, 0}) || m.gossip.dispatchDatagram(here, []byte{1, 2, 3}) {
			t.Fatal("a local datagram was passed to memberlist")
		}
	}
	if c := m.Counters(); c["gossip_from_here"] != 20_000 || len(c) != 1 {
		t.Errorf("counters = %v, want only gossip_from_here at 20000", c)
	}
}

// After ReconfirmOwnLog, messages that were already in flight confirm nothing.
func TestReconfirmOwnLog(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		m := quietMesh(t, w.secret)
		heard := func(want bool, when string) {
			t.Helper()
			if got := m.State().OwnLogConfirmed; got != want {
				t.Errorf("%s: OwnLogConfirmed = %v, want %v", when, got, want)
			}
		}

		m.logs.confirmOwnLog(peer.ID{9}, oplog.Holdings{SameRoot: true})
		heard(true, "after a peer's sync")

		m.ReconfirmOwnLog()
		heard(false, "after ReconfirmOwnLog")
		m.logs.confirmOwnLog(peer.ID{9}, oplog.Holdings{SameRoot: true})
		heard(false, "after a message that was in flight")

		advance(oplog.ReconfirmDelay)
		m.logs.confirmOwnLog(peer.ID{9}, oplog.Holdings{Digest: []oplog.Head{{Author: peer.ID{9}}}})
		heard(false, "after a sync by a peer that does not know this host")
		m.logs.confirmOwnLog(peer.ID{9}, oplog.Holdings{SameRoot: true})
		heard(true, "after another sync")
	})
}

// noticeTexts returns the notices of a state as the operator reads them.
func noticeTexts(s *State) []string { return stringers.Strings(s.Notices) }

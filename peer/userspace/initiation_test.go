package userspace

import (
	"testing"
	"time"
)

// If both sides initiate simultaneously, the packets of both get through without delay.
func TestSimultaneousInitiation(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)

	a.says(b, "from a")
	b.says(a, "from b")
	a.runTimers(w.now)
	b.runTimers(w.now)
	w.deliver()
	if !b.heard("from a") || !a.heard("from b") {
		t.Errorf("a received %q and b %q, want each other's packet", a.got, b.got)
	}

	for range 100 {
		a.says(b, "more")
		b.says(a, "more")
		w.pass(10 * time.Second)
	}
	if len(a.got) != 101 || len(b.got) != 101 {
		t.Errorf("a received %d packets and b %d, want 101 each", len(a.got), len(b.got))
	}
}

// A device that has responded to a handshake does not initiate its own for a packet that arrives in the meantime.
func TestResponderDoesNotInitiate(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 25*time.Second)
	a.peers[b.pub].endpoint.Store(nil)

	b.runTimers(w.now)
	first := w.flight[0]
	w.flight = nil
	a.handleMessage(w.now, first.b, originOf(first.from), false)
	a.says(b, "meanwhile")
	a.runTimers(w.now)
	w.pass(time.Minute)
	if w.sent[typeInitiation] != 1 || !b.heard("meanwhile") {
		t.Errorf("messages sent by type = %v, want one initiation, and the packet delivered", w.sent)
	}

	// Host b stops responding.
	w.lost = func(d datagram) bool { return d.from == b.at }
	a.mu.Lock()
	a.resetPeer(a.peers[b.pub])
	a.mu.Unlock()
	a.says(b, "x")
	w.pass(time.Second)
	if w.sent[typeInitiation] != 2 {
		t.Errorf("%v: it does not begin when it has to", w.sent)
	}
}

// A device that restarts right after a handshake becomes reachable through the new handshake that it initiates.
func TestRestartAfterHandshake(t *testing.T) {
	// Each host initiates once, because one of them has the larger key.
	for _, first := range []int{0, 1} {
		w := newTestWorld(t)
		hosts := []*host{w.host(1), w.host(2)}
		a, b := hosts[first], hosts[1-first]
		a.with(b, 0)
		a.says(b, "x")
		w.pass(time.Second)

		b.mu.Lock()
		b.resetPeer(b.peers[a.pub])
		b.mu.Unlock()
		b.says(a, "I am back")
		w.pass(time.Second)
		a.says(b, "welcome")
		w.pass(time.Second)
		if !a.heard("I am back") || !b.heard("welcome") {
			t.Errorf("host %d initiates: a received %q and b %q, want each other's packet", first+1, a.got, b.got)
		}
	}
}

// Packets from the old session that arrive after the new one is established do not trigger another handshake.
func TestLatePacketsOfOldSession(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	a.says(b, "x")
	w.pass(rekeyOnReceiveAfter + time.Second)

	var late []datagram
	w.lost = func(d datagram) bool {
		if d.b[0] == typeData && d.from == b.at && len(late) < 2 {
			late = append(late, d)
			return true
		}
		return false
	}

	b.says(a, "on time")
	b.says(a, "late")
	w.flight = append(w.flight, late[0])
	// The first late packet makes host a initiate.
	w.pass(timerInterval)
	w.flight = append(w.flight, late[1])
	w.pass(time.Minute)
	if !a.heard("late") || w.sent[typeInitiation] != 2 {
		t.Errorf("received %q, messages sent by type %v; want the late packet and two initiations", a.got, w.sent)
	}
}

// A handshake continues while the keys of old sessions are erased.
func TestHandshakeOutlivesOldKeys(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	a.says(b, "x")
	w.pass(eraseSessionsAfter - time.Second)

	w.lost = func(datagram) bool { return true }
	a.says(b, "y")
	w.pass(2 * time.Second)
	if n := len(*a.sessions.Load()); n != 0 {
		t.Errorf("%d sessions are kept", n)
	}

	w.lost = nil
	w.pass(10 * time.Second)
	if !b.heard("y") {
		t.Error("the queued packet was lost")
	}
}

// Handshakes with an unreachable peer are retried for 90 s, and again when there is a packet to send. With a keepalive,
// the peer is reached as soon as it is back.
func TestUnreachablePeerIsRetried(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	w.lost = func(datagram) bool { return true }

	a.says(b, "lost")
	w.pass(10 * time.Minute)
	if n := w.sent[typeInitiation]; n < 15 || n > 18 {
		t.Errorf("sent %d initiations in ten minutes, want 15 to 18", n)
	}

	a.peers[b.pub].keepalive = 25 * time.Second
	w.pass(10 * time.Minute)
	w.lost = nil
	w.pass(30 * time.Second)
	if a.peers[b.pub].lastHandshake.IsZero() {
		t.Error("the peer was not reached after it returned")
	}
}

// A peer with an invalid public key is not retried more often than an unreachable one.
func TestInvalidPeerKeyIsRetriedAtNormalRate(t *testing.T) {
	w := newTestWorld(t)
	a := w.host(1)
	p := &peer{keepalive: 25 * time.Second}
	p.endpoint.Store(newEndpoint(originOf(w.host(2).at)))
	a.peers[p.publicKey] = p

	a.runTimers(w.now)
	first := p.initiation
	a.runTimers(w.now + timerInterval)
	if first == nil || p.initiation != first {
		t.Errorf("first initiation = %v, want one that is not retried at the next step", first)
	}
}

// With many peers, each response is processed before the next initiation is sent. Otherwise a slow host would retry the
// first peers before it had read any response.
func TestManyHandshakes(t *testing.T) {
	w := newTestWorld(t)
	a := w.host(1)
	woken := false
	a.requestTimers = func() { woken = true }
	const n = 250
	for i := range n {
		b := w.host(byte(2 + i))
		a.with(b, 0)
		a.says(b, "x")
	}

	for i := range n {
		woken = false
		a.runTimers(w.now)
		if w.sent[typeInitiation] != i+1 || !woken {
			t.Fatalf("step %d: %d were asked, and the next step is due: %v", i, w.sent[typeInitiation], woken)
		}
		w.deliver()
	}
	if w.sent[typeResponse] != n {
		t.Errorf("messages sent by type = %v, want %d responses", w.sent, n)
	}
}

// A running device's handshakes are accepted after its clock is set back.
func TestTimestampsNeverGoBack(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	b.with(a, 0)

	for _, text := range []string{"before", "after", "again"} {
		a.says(b, text)
		w.pass(time.Second)
		if !b.heard(text) {
			t.Errorf("%q was lost", text)
		}

		a.skew = -time.Hour
		a.mu.Lock()
		a.resetPeer(a.peers[b.pub])
		a.mu.Unlock()
		w.pass(6 * time.Second)
	}
}

// A host has restarted with an earlier time. As WireGuard specifies, its handshakes are accepted again once their
// timestamps exceed the old ones.
func TestClockJumps(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	a.skew = time.Minute
	a.says(b, "x")
	w.pass(time.Second)

	a.skew = 0
	a.mu.Lock()
	a.lastTimestamp = time.Time{}
	a.resetPeer(a.peers[b.pub])
	a.mu.Unlock()
	a.says(b, "y")
	w.pass(30 * time.Second)
	if b.heard("y") {
		t.Error("accepted an initiation with an older timestamp")
	}

	w.pass(40 * time.Second)
	if !b.heard("y") {
		t.Error("traffic never recovered")
	}
}

package mesh

import (
	"fmt"
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/mesh/secret"
	"weft/peer"
)

// Hosts at different sites can have the same private address. The host that responds at an address is joined even
// if another host was dialled, because there may be no other way to discover it.
func TestUnexpectedResponderIsJoined(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		// Without endpoints, no host can dial it.
		a.found(func(o *Options) { o.Endpoints = func() []netip.AddrPort { return nil } })
		b.join()
		for range 20 {
			a.addRecord(newIdentity(t), 1, netip.AddrPortFrom(b.addr, DefaultPort))
		}
		took := w.within(redialInterval-2*time.Second, "two hosts", func() bool { return a.sees(b) == Alive && b.sees(a) == Alive })
		t.Logf("met after %v", took)
	})
}

// Stopped hosts are dialled last, so any number of them does not delay the dials to lost hosts.
func TestStoppedHostsAreDialledLast(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.opts.Discovery = true
	m.mu.Lock()
	defer m.mu.Unlock()
	ids := map[string]peer.ID{}
	for name, h := range map[string]host{"lost": {}, "stopped": {stopped: true}, "stopped before the start": {stopped: true, fromDisk: true}} {
		id := newIdentity(t).ID()
		h.rec.Endpoints = []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6783")}
		m.members.hosts[id], ids[name] = &h, id
	}

	if due := m.dialler.dueHostsLocked(time.Now()); len(due) != 3 || due[0] != ids["lost"] {
		t.Errorf("due hosts: %v of %v", due, ids)
	}

	m.mu.Unlock()
	var picked []peer.ID
	for range 400 {
		id, _ := m.dialler.pickLostHost()
		picked = append(picked, id)
	}
	m.mu.Lock()
	if slices.Contains(picked, ids["stopped"]) || !slices.Contains(picked, ids["lost"]) || !slices.Contains(picked, ids["stopped before the start"]) {
		t.Errorf("picked %v of %v, want all but the host that is known to be stopped", picked, ids)
	}
}

// A host that is slow to answer takes one of the slots for dials, however long it takes.
func TestDialsToOneHostDoNotOverlap(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.opts.Discovery = true
	h := &host{rec: Record{Endpoints: []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6783")}}}
	m.members.hosts[newIdentity(t).ID()] = h

	started := 0
	tick := func(hasSlot bool) {
		h.nextDial = time.Time{} // the interval has passed
		m.sessions.dialWindow.startInterval()
		m.dialler.dialHosts(t.Context(), func(func()) bool {
			if hasSlot {
				started++
			}
			return hasSlot
		})
	}

	tick(false) // a dial that finds no slot must not block the next
	for range 3 {
		tick(true)
	}
	if started != 1 {
		t.Errorf("%d dials are under way, want 1", started)
	}
}

// All hosts of a large mesh see a host drop out at about the same time, and must not dial it at once.
func TestDialAfterDropOutIsSpread(t *testing.T) {
	m := quietMesh(t, secret.New())
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	delay := func(otherInstances int) time.Duration {
		h := &host{inGossip: true, nextDial: now.Add(-time.Hour)}
		h.evidence.liveInstances = otherInstances
		if !m.liveness.trackGossipLocked(h, now) {
			t.Fatal("the host has not dropped out")
		}
		return h.nextDial.Sub(now)
	}

	if got := delay(0); got != 0 {
		t.Errorf("a small mesh dials after %v, want at once", got)
	}
	if got := delay(1); got < time.Second {
		t.Errorf("a host that has restarted is dialled after %v, want time for it to rejoin", got)
	}
	for i := range 10 * smallMesh {
		m.members.gossipNodes[fmt.Sprint(i)] = node{}
	}
	if got := delay(0); got <= 0 || got > maxSpread {
		t.Errorf("a large mesh dials after %v, want a delay of at most %v", got, maxSpread)
	}
}

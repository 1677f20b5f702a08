package mesh

import (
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

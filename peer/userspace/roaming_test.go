package userspace

import (
	"net/netip"
	"testing"
	"time"
)

// When the peer's address changes, packets follow it without a new handshake.
func TestRoaming(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	a.says(b, "x")
	w.pass(time.Second)

	delete(w.wires, a.at)
	a.at = netip.MustParseAddrPort("[2001:db8::7]:40000")
	w.wires[a.at] = a
	a.says(b, "from elsewhere")
	w.pass(time.Second)
	b.says(a, "there")
	w.pass(time.Second)
	if !a.heard("there") || w.sent[typeInitiation] != 1 {
		t.Errorf("received %q, messages sent by type %v; want the packet without a second initiation", a.got, w.sent)
	}
}

// The local address at which a peer was last heard may no longer work, so another is tried as
// soon as the peer is silent.
func TestSilentPeerResetsSourceAddress(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	p := a.with(b, 0)
	a.says(b, "x")
	w.pass(time.Second)
	b.says(a, "y")
	w.pass(time.Second)

	w.lost = func(datagram) bool { return true }
	a.says(b, "z")
	w.pass(silenceTimeout / 2)
	if p.endpoint.Load().ignoreSource.Load() {
		t.Error("it is given up at once")
	}

	w.pass(silenceTimeout)
	if !p.endpoint.Load().ignoreSource.Load() {
		t.Error("it is kept")
	}
}

// A packet that arrives at a local address shows that replies can be sent from that address again.
func TestReceivedPacketRestoresSourceAddress(t *testing.T) {
	w := newTestWorld(t)
	a, b := w.host(1), w.host(2)
	a.with(b, 0)
	a.says(b, "x")
	w.pass(time.Second)

	// The network was down briefly.
	b.peers[a.pub].endpoint.Load().ignoreSource.Store(true)
	a.says(b, "y")
	w.pass(time.Second)
	if b.peers[a.pub].endpoint.Load().ignoreSource.Load() {
		t.Error("the address was never used again")
	}
}

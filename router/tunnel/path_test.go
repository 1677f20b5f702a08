package tunnel

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

// Silent peers with a session are pinged, and another endpoint is tried after twelve pings. Peers without a session are
// left to the device's handshakes. All are probed again when this host's address changes.
func TestJudgePaths(t *testing.T) {
	at := []netip.AddrPort{netip.MustParseAddrPort("192.0.2.1:6783"), netip.MustParseAddrPort("192.0.2.2:6783")}
	planned := []Peer{
		{ID: peer.ID{1}, Config: wireguard.PeerConfig{PublicKey: peer.Key{1}}, Candidates: at},
		{ID: peer.ID{2}, Config: wireguard.PeerConfig{PublicKey: peer.Key{2}}, Candidates: at},
		{ID: peer.ID{3}, Config: wireguard.PeerConfig{PublicKey: peer.Key{3}}, Candidates: at[:1]},
	}
	tn := New(Options{})
	for _, p := range planned {
		if got := tn.nextEndpoint(time.Now(), p); got != at[0] {
			t.Fatalf("a new peer is tried at %v", got)
		}
	}

	now := time.Now()
	statuses := []wireguard.PeerStatus{
		{PublicKey: peer.Key{1}, Endpoint: at[0], RxBytes: 92, LastHandshake: now},
		{PublicKey: peer.Key{2}, Endpoint: at[0]},
		{PublicKey: peer.Key{3}, Endpoint: at[0], RxBytes: 92, LastHandshake: now},
	}
	second := func(ask ...peer.ID) (move bool) {
		t.Helper()
		now = now.Add(time.Second)
		tn.recordStatuses(now, statuses)
		got, move := tn.planPings(now, planned)
		if !slices.Equal(got, ask) {
			t.Fatalf("%v are asked, want %v", got, ask)
		}
		return move
	}

	second()
	statuses[0].TxBytes, statuses[2].TxBytes = 200, 200
	for range 12 {
		second(peer.ID{1}, peer.ID{3})
	}
	// A peer without another endpoint continues to be pinged.
	if !second(peer.ID{3}) || tn.nextEndpoint(now, planned[0]) != at[1] || tn.nextEndpoint(now, planned[2]).IsValid() {
		t.Errorf("next are %v and %v", tn.nextEndpoint(now, planned[0]), tn.nextEndpoint(now, planned[2]))
	}

	statuses[0].RxBytes, statuses[2].RxBytes = 200, 200
	second()

	tn.ReprobeAll(now)
	second(peer.ID{1}, peer.ID{3})
}

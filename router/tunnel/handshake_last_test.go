package tunnel

import (
	"net/netip"
	"testing"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

func TestOnlySessionsThatExpireInUseAreReset(t *testing.T) {
	for _, tc := range []struct {
		name       string
		heard, now time.Duration // after the handshake
		renewals   int
	}{
		{"the peer has left", 100 * time.Second, time.Hour, 0},
		{"the session is still valid", 170 * time.Second, 179 * time.Second, 0},
		{"its handshakes are rejected", 170 * time.Second, 182 * time.Second, 1},
	} {
		tn, _, dev := searcher(t)
		began := time.Now()
		s := wireguard.PeerStatus{PublicKey: peer.Key{2}, Endpoint: netip.MustParseAddrPort("192.0.2.1:6783"), LastHandshake: began}
		tn.recordStatuses(began, []wireguard.PeerStatus{s})
		s.RxBytes = 32
		tn.recordStatuses(began.Add(tc.heard), []wireguard.PeerStatus{s})

		tn.renewRejected(began.Add(tc.now))
		if dev.renewals != tc.renewals {
			t.Errorf("%s: reset %d times, want %d", tc.name, dev.renewals, tc.renewals)
		}
	}
}

func TestNewPeersHandshakeJustBeforeStep(t *testing.T) {
	tn, _, _ := searcher(t)
	polled := time.Now().Add(-time.Second)
	tn.recordStatuses(polled, nil)
	tn.recordStatuses(time.Now(), []wireguard.PeerStatus{{PublicKey: peer.Key{2}, LastHandshake: time.Unix(20, 0)}})
	if got := tn.PeerStatus(peer.Key{2}).LastHandshake; !got.Equal(polled) {
		t.Errorf("the handshake was at %v, want the previous poll at %v", got, polled)
	}
}

// Renewing a peer sets its counters back to zero. That must not count as a sign of life.
func TestResetCountersAreNoContact(t *testing.T) {
	for _, tc := range []struct {
		name    string
		rxBytes int64
		heard   bool
	}{
		{"the peer stays silent", 0, false},
		{"the peer answers before the next poll", 92, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			tn, planned, _ := searcher(t)
			key := planned[0].Config.PublicKey
			hourAgo := time.Now().Add(-time.Hour)
			tn.recordStatuses(hourAgo, []wireguard.PeerStatus{{PublicKey: key}})
			tn.recordStatuses(hourAgo, []wireguard.PeerStatus{{PublicKey: key, RxBytes: 5000}})
			tn.recordStatuses(time.Now(), []wireguard.PeerStatus{{PublicKey: key, RxBytes: tc.rxBytes}})

			age, _ := tn.LastReceive(planned[0].ID)
			if heard := age < time.Hour; heard != tc.heard {
				t.Errorf("the last packet came %v ago; want a recent one: %v", age, tc.heard)
			}
		})
	}
}

package tunnel

import (
	"net/netip"
	"testing"
	"time"

	"weft/peer"
	"weft/peer/wireguard"
)

var (
	lan   = netip.MustParseAddrPort("192.0.2.1:6783")
	other = netip.MustParseAddrPort("192.0.2.1:40000")
)

// waits returns after how many seconds of silence the search for a peer begins.
func waits(p *searchDelay, now time.Time, k peer.Key) (seconds int) {
	for !p.claimSearch(now.Add(time.Duration(seconds)*time.Second), k, lan, 0) {
		seconds++
	}
	return seconds
}

func TestSearchDelay(t *testing.T) {
	now := time.Now()
	alarms := func(n int, foundAt netip.AddrPort) *searchDelay {
		p := new(searchDelay)
		for i := range n {
			p.claimSearch(now, peer.Key{1, byte(i)}, lan, 0)
			p.recordAnswer(now, peer.Key{1, byte(i)}, foundAt)
		}
		return p
	}

	for _, tc := range []struct {
		what        string
		p           *searchDelay
		after       time.Duration
		least, most int
	}{
		{"two false alarms", alarms(2, lan), 0, 0, 0},
		{"peers found at another endpoint", alarms(12, other), 0, 0, 0},
		{"many false alarms", alarms(12, lan), 0, 3, 5},
		{"many, a minute ago", alarms(12, lan), time.Minute, 0, 0},
		{"very many", alarms(250, lan), 0, 20, 20},
	} {
		if got := waits(tc.p, now.Add(tc.after), peer.Key{2}); got < tc.least || got > tc.most {
			t.Errorf("after %s the search begins after %d s, want %d to %d", tc.what, got, tc.least, tc.most)
		}
	}

	if !alarms(250, lan).claimSearch(now, peer.Key{2}, netip.MustParseAddrPort("127.0.0.1:9"), time.Hour) {
		t.Error("a relayed peer is not searched for, so it would stay relayed")
	}
}

func TestSearchesBeginAtALimitedRate(t *testing.T) {
	p := new(searchDelay)
	now := time.Now()
	for second := range 3 {
		searching := 0
		for i := range 100 {
			if p.claimSearch(now.Add(time.Duration(second)*time.Second), peer.Key{byte(i)}, lan, 0) {
				searching++
			}
		}
		if want := searchBurst + second*searchesPerSecond; searching != want {
			t.Errorf("after %d s, %d searches run, want %d", second, searching, want)
		}
	}
}

// After a broadcast, few peers are pinged, but one with a stalled transfer is among them.
func TestPingsAfterABroadcast(t *testing.T) {
	now := time.Now()
	tunnels := New(Options{})
	var planned []Peer
	var before, after []wireguard.PeerStatus
	for i := range 50 {
		k := peer.Key{byte(i)}
		planned = append(planned, Peer{ID: peer.ID{byte(i)}, Config: wireguard.PeerConfig{PublicKey: k}})
		s := wireguard.PeerStatus{PublicKey: k, Endpoint: lan, LastHandshake: now, RxBytes: 92, TxBytes: 148}
		before = append(before, s)
		s.TxBytes += 900
		if i == 37 {
			s.TxBytes += 1500
		}
		after = append(after, s)
	}
	tunnels.recordStatuses(now, before)
	tunnels.recordStatuses(now, after)

	if ask, _ := tunnels.planPings(now, planned); len(ask) != pingBudget || ask[0] != (peer.ID{37}) {
		t.Errorf("pinged %v, want %d peers, starting with the busiest, 37", ask, pingBudget)
	}

	// None of the peers answers.
	pinged := 0
	for second := 1; second <= 7; second++ {
		ask, _ := tunnels.planPings(now.Add(time.Duration(second)*time.Second), planned)
		pinged = len(ask)
	}
	if pinged != len(planned) {
		t.Errorf("7 s into an outage, %d of %d peers are pinged", pinged, len(planned))
	}
}

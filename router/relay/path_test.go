package relay

import (
	"net/netip"
	"slices"
	"testing"
	"time"

	"weft/peer"
)

// A relay is kept as long as it responds. If it stops, all candidates are probed, and the first to respond is chosen.
func TestRelaySelection(t *testing.T) {
	now := time.Now()
	there, near, far := peer.ID{1}, peer.ID{2}, peer.ID{3}
	w, err := newRelayPath(there, now)
	if err != nil {
		t.Fatal(err)
	}
	defer w.close()
	ask := func(want ...peer.ID) {
		t.Helper()
		if got, unused := w.ask(now, []peer.ID{near, there, far}); unused || !slices.Equal(got, want) {
			t.Errorf("probed the relays %v, unused %v; want %v", got, unused, want)
		}
	}
	ask() // the path is not needed yet
	if !w.want(now) || w.want(now) {
		t.Error("relays were not probed immediately and then every second")
	}
	ask(near, far)
	const ms = time.Millisecond
	if !w.heard(now, far, 40*ms) || w.heard(now, far, 40*ms) || w.heard(now, near, 0) || w.heard(now, near, 35*ms) {
		t.Error("the path did not open with the first reply")
	}
	ask(far, near) // checks whether another relay is much faster
	ask(far)
	if w.heard(now, near, 20*ms) || w.heard(now, near, 19*ms) {
		t.Error("switched to a relay that was faster only once")
	}
	ask(far, near) // until it is confirmed
	now = now.Add(confirmFor)
	w.heard(now, far, 40*ms)
	if !w.heard(now, near, 20*ms) {
		t.Error("did not switch to a relay that was much faster for several seconds")
	}
	for range 3 { // the link is briefly faster via both relays
		now = now.Add(compareEvery)
		w.heard(now, near, 5*ms)
		if w.heard(now, far, 5*ms) {
			t.Error("switched to a relay that is no faster")
		}
	}
	now = now.Add(compareEvery)
	if !w.heard(now, far, 5*ms) {
		t.Error("a silent relay is not replaced")
	}
	w.want(now)
	ask(far, near)
	ask(far)
	now = now.Add(goodFor)
	w.want(now)
	ask(near, far)
	if _, _, works := w.state(); works {
		t.Error("a silent relay still counts")
	}
	if !w.heard(now, near, 0) {
		t.Error("a change of relay was not reported")
	}
	w.refused(now, far)
	ask(near)
	w.refused(now, near)
	ask(near, far)

	w.leave(now)
	if !w.late(now.Add(leaveTime/2)) || w.late(now.Add(leaveTime)) {
		t.Error("want late datagrams to be dropped for exactly leaveTime after leaving the relay path")
	}
	if w.needsTCP(now, 0) {
		t.Error("connected over TCP before the relays had timed out")
	}
	now = now.Add(tcpAfter)
	w.want(now)
	if !w.needsTCP(now, 0) || w.needsTCP(now, 0) {
		t.Error("did not connect over TCP exactly once")
	}
	now = now.Add(unusedAfter + time.Second)
	if _, unused := w.ask(now, nil); !unused {
		t.Error("an idle path stayed open")
	}
}

// Both hosts switch to a much faster relay, including the second host, to which the first already sends via that relay.
func TestBothHostsSwitchToFasterRelay(t *testing.T) {
	now, slow, fast := time.Now(), peer.ID{2}, peer.ID{3}
	var w relayPath
	for second := time.Duration(0); ; second += time.Second {
		w.heard(now.Add(second), slow, 100*time.Millisecond)
		w.heard(now.Add(second), fast, 0)
		probed := second%compareEvery == 0 || w.faster.pending(now.Add(second))
		if probed && w.heard(now.Add(second), fast, 10*time.Millisecond) {
			return
		}
		if second > 4*compareEvery {
			t.Fatalf("still using the slow relay after %v", second)
		}
	}
}

// A relay in a host's own network observes its private address, and one outside observes its NAT's address. Both are
// known immediately. Many relays that report a different endpoint each time must not cause continuous searches.
func TestEndpointsObservedBySeveralRelays(t *testing.T) {
	var w relayPath
	at := func(n int) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), uint16(n)) }
	now, news := time.Now(), 0
	for range 100 {
		for n := range askAtOnce {
			if w.sees(now, peer.ID{byte(n)}, at(n)) {
				news++
			}
		}
		now = now.Add(compareEvery)
	}
	if news != askAtOnce {
		t.Errorf("%d changes reported for %d relays, want one each", news, askAtOnce)
	}
	if _, seen, _ := w.state(); len(seen) != maxPlaces {
		t.Errorf("%d endpoints were tried, want %d", len(seen), maxPlaces)
	}
	for n := range 100 { // one that reports a different endpoint each time
		if w.sees(now, peer.ID{99}, at(1000+n)) {
			news++
		}
		now = now.Add(100 * time.Millisecond)
	}
	if news != askAtOnce+1 {
		t.Errorf("%d changes reported for one relay in 10 s, want 1", news-askAtOnce)
	}
}

type stream struct {
	Stream
	closed bool
}

func (s *stream) Close() { s.closed = true }

// TCP is the last resort. It is closed as soon as there is a relay that both hosts reach over UDP.
func TestRelayInsteadOfTCP(t *testing.T) {
	there, slow, fast := peer.ID{1}, peer.ID{2}, peer.ID{3}
	now, tcp, w := time.Now(), &stream{}, relayPath{id: there}
	w.connect(now, tcp, true)
	for _, want := range [][]peer.ID{{slow, fast}, nil} {
		now = now.Add(time.Second)
		w.want(now)
		if asked, _ := w.ask(now, []peer.ID{there, slow, fast}); !slices.Equal(asked, want) {
			t.Errorf("probed the relays %v, want %v", asked, want)
		}
	}
	w.sees(now, fast, netip.MustParseAddrPort("192.0.2.1:6783"))
	if w.heard(now, slow, time.Millisecond) || w.heard(now, fast, 0) || tcp.closed {
		t.Error("switched from TCP to a relay that may itself use TCP, or that only the other host has chosen")
	}
	if !w.heard(now, fast, time.Millisecond) || !tcp.closed {
		t.Error("did not switch from TCP to the relay")
	}
}

// Two hosts that connect to each other over TCP simultaneously keep the same connection.
func TestSimultaneousTCPConnections(t *testing.T) {
	now := time.Now()
	one, two := &stream{}, &stream{} // opened by the host with the lower ID, and by the other
	for _, order := range [][]Stream{{one, two}, {two, one}} {
		var w relayPath
		for _, tcp := range order {
			w.connect(now, tcp, tcp == one)
		}
		if w.tcp != one {
			t.Error("the second connection was kept")
		}
		w.disconnect(now, two)
		now = now.Add(time.Minute)
		if drop := w.connect(now, two, false); drop != one || w.tcp != two {
			t.Error("a new connection does not replace one that the other host has lost")
		}
	}
}

// Many nearby hosts may be behind the same NAT as this one. Those that refuse make room for other candidates, and in a
// large mesh each host is probed occasionally.
func TestRelayCandidatesRotate(t *testing.T) {
	const relays = 100
	var nearest []peer.ID
	for n := range byte(relays) {
		nearest = append(nearest, peer.ID{n + 1})
	}
	now := time.Now()
	var w relayPath
	w.want(now)
	asked := 0
	for second := range 60 {
		w.want(now)
		due, _ := w.ask(now, nearest)
		for len(due) > 0 {
			asked++
			if second == 0 && asked > relays {
				t.Fatal("a relay was probed twice within a second")
			}
			due = append(due[1:], w.refused(now, due[0])...)
		}
		if second == 0 && asked != relays {
			t.Errorf("probed %d of %d relays concurrently", asked, relays)
		}
		now = now.Add(time.Second)
	}
	if most := 60 * askAtOnce * 5 / 4; asked > most {
		t.Errorf("%d probes in a minute, want at most %d", asked, most)
	}
}

// The relay with the shortest total path is found, even if all others are nearer to this host.
func TestShortestTotalPath(t *testing.T) {
	var nearest []peer.ID
	for n := range byte(3 * askAtOnce) {
		nearest = append(nearest, peer.ID{n + 1})
	}
	best := nearest[len(nearest)-1]
	now := time.Now()
	var w relayPath
	changes := 0
	for range 10 * compareEvery / time.Second {
		now = now.Add(time.Second)
		w.want(now)
		asked, _ := w.ask(now, nearest)
		for _, via := range asked {
			rtt := 300 * time.Millisecond
			if via == best {
				rtt = 80 * time.Millisecond
			}
			if w.heard(now, via, rtt) {
				changes++
			}
		}
	}
	if via, _, _ := w.state(); via != best || changes != 2 {
		t.Errorf("relay = %v after %d choices, want %v after 2", via, changes, best)
	}
}

func TestTimeoutsGrowWithRTT(t *testing.T) {
	const leg = 2 * time.Second
	now, via := time.Now(), peer.ID{2}
	var w relayPath
	w.want(now)
	now = now.Add(2*leg + time.Second)
	if w.needsTCP(now, leg) {
		t.Error("connected over TCP before a distant relay could answer")
	}
	w.heard(now, via, 2*leg)
	if w.heard(now.Add(2*leg), peer.ID{3}, 0) {
		t.Error("gave up a relay within its RTT")
	}
	w.leave(now)
	if !w.late(now.Add(leg)) {
		t.Error("accepted a relayed packet that was in flight during the switch to a direct path")
	}
}

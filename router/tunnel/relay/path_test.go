package relay

import (
	"log/slog"
	"net"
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
	path, err := newRelayPath(there, now)
	if err != nil {
		t.Fatal(err)
	}
	defer path.close()
	ask := func(want ...peer.ID) {
		t.Helper()
		if got, unused := path.planProbes(now, []peer.ID{near, there, far}); unused || !slices.Equal(got, want) {
			t.Errorf("probed the relays %v, unused %v; want %v", got, unused, want)
		}
	}

	// The path is not needed yet.
	ask()
	if !path.markWanted(now) || path.markWanted(now) {
		t.Error("relays were not probed immediately and then every second")
	}
	ask(near, far)

	const ms = time.Millisecond
	if !path.recordReceived(now, far, 40*ms) {
		t.Error("the first reply did not open the path")
	}
	if path.recordReceived(now, far, 40*ms) {
		t.Error("recordReceived = true for a repeated reply, want false")
	}
	if path.recordReceived(now, near, 0) {
		t.Error("recordReceived = true for another relay without a round-trip time, want false")
	}
	if path.recordReceived(now, near, 35*ms) {
		t.Error("recordReceived = true for a slightly faster relay, want false")
	}

	// The path checks whether another relay is much faster.
	ask(far, near)
	ask(far)
	if path.recordReceived(now, near, 20*ms) || path.recordReceived(now, near, 19*ms) {
		t.Error("switched to a relay that was faster only once")
	}
	// The faster relay is probed until it is confirmed.
	ask(far, near)
	now = now.Add(switchDelay)
	path.recordReceived(now, far, 40*ms)
	if !path.recordReceived(now, near, 20*ms) {
		t.Error("did not switch to a relay that was much faster for several seconds")
	}

	// The link is briefly faster via both relays.
	for range 3 {
		now = now.Add(compareInterval)
		path.recordReceived(now, near, 5*ms)
		if path.recordReceived(now, far, 5*ms) {
			t.Error("switched to a relay that is no faster")
		}
	}

	now = now.Add(compareInterval)
	if !path.recordReceived(now, far, 5*ms) {
		t.Error("a silent relay is not replaced")
	}
	path.markWanted(now)
	ask(far, near)
	ask(far)

	now = now.Add(minRelayTimeout)
	path.markWanted(now)
	ask(near, far)
	if _, _, works := path.state(); works {
		t.Error("a silent relay still counts")
	}
	if !path.recordReceived(now, near, 0) {
		t.Error("a change of relay was not reported")
	}

	path.recordRefusal(now, far)
	ask(near)
	path.recordRefusal(now, near)
	ask(near, far)

	path.startDraining(now)
	if !path.isDraining(now.Add(minDrainTime/2)) || path.isDraining(now.Add(minDrainTime)) {
		t.Error("want late datagrams to be dropped for exactly minDrainTime after leaving the relay path")
	}

	if path.claimTCPDial(now, 0) {
		t.Error("connected over TCP before the relays had timed out")
	}
	now = now.Add(tcpFallbackDelay)
	path.markWanted(now)
	if !path.claimTCPDial(now, 0) || path.claimTCPDial(now, 0) {
		t.Error("did not connect over TCP exactly once")
	}

	now = now.Add(idleTimeout + time.Second)
	if _, unused := path.planProbes(now, nil); !unused {
		t.Error("an idle path stayed open")
	}
}

// Both hosts switch to a much faster relay, including the second host, to which the first already sends via that relay.
func TestBothHostsSwitchToFasterRelay(t *testing.T) {
	now := time.Now()
	slow := peer.ID{2}
	fast := peer.ID{3}
	var path relayPath
	for second := time.Duration(0); ; second += time.Second {
		path.recordReceived(now.Add(second), slow, 100*time.Millisecond)
		path.recordReceived(now.Add(second), fast, 0)
		probed := second%compareInterval == 0 || path.faster.onTrial(now.Add(second))
		if probed && path.recordReceived(now.Add(second), fast, 10*time.Millisecond) {
			return
		}
		if second > 4*compareInterval {
			t.Fatalf("still using the slow relay after %v", second)
		}
	}
}

// A relay in a host's own network observes its private address, and one outside observes its NAT's address. Both are
// known immediately. Many relays that report a different endpoint each time must not cause continuous searches.
func TestEndpointsObservedBySeveralRelays(t *testing.T) {
	var path relayPath
	at := func(n int) netip.AddrPort { return netip.AddrPortFrom(netip.MustParseAddr("192.0.2.1"), uint16(n)) }
	now := time.Now()
	news := 0

	for range 100 {
		for n := range probeBatchSize {
			if path.recordEndpoint(now, peer.ID{byte(n)}, at(n)) {
				news++
			}
		}
		now = now.Add(compareInterval)
	}
	if news != probeBatchSize {
		t.Errorf("%d changes reported for %d relays, want one each", news, probeBatchSize)
	}
	if _, seen, _ := path.state(); len(seen) != maxEndpointsToTry {
		t.Errorf("%d endpoints were tried, want %d", len(seen), maxEndpointsToTry)
	}

	// One relay reports a different endpoint each time.
	for n := range 100 {
		if path.recordEndpoint(now, peer.ID{99}, at(1000+n)) {
			news++
		}
		now = now.Add(100 * time.Millisecond)
	}
	if news != probeBatchSize+1 {
		t.Errorf("%d changes reported for one relay in 10 s, want 1", news-probeBatchSize)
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
	now := time.Now()
	tcp := &stream{}
	path := relayPath{id: there}
	path.adoptTCP(now, tcp, true)

	for _, want := range [][]peer.ID{{slow, fast}, nil} {
		now = now.Add(time.Second)
		path.markWanted(now)
		if asked, _ := path.planProbes(now, []peer.ID{there, slow, fast}); !slices.Equal(asked, want) {
			t.Errorf("probed the relays %v, want %v", asked, want)
		}
	}

	path.recordEndpoint(now, fast, netip.MustParseAddrPort("192.0.2.1:6783"))
	if path.recordReceived(now, slow, time.Millisecond) || path.recordReceived(now, fast, 0) || tcp.closed {
		t.Error("switched from TCP to a relay that may itself use TCP, or that only the other host has chosen")
	}
	if !path.recordReceived(now, fast, time.Millisecond) || !tcp.closed {
		t.Error("did not switch from TCP to the relay")
	}
}

// Two hosts that connect to each other over TCP simultaneously keep the same connection.
func TestSimultaneousTCPConnections(t *testing.T) {
	now := time.Now()
	// The host with the lower ID opens connection one, and the other host opens two.
	one, two := &stream{}, &stream{}
	for _, order := range [][]Stream{{one, two}, {two, one}} {
		var path relayPath
		for _, tcp := range order {
			path.adoptTCP(now, tcp, tcp == one)
		}
		if path.tcp != one {
			t.Error("the second connection was kept")
		}

		path.clearTCP(now, two)
		now = now.Add(time.Minute)
		if drop := path.adoptTCP(now, two, false); drop != one || path.tcp != two {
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
	var path relayPath
	path.markWanted(now)

	asked := 0
	for second := range 60 {
		path.markWanted(now)
		due, _ := path.planProbes(now, nearest)
		for len(due) > 0 {
			asked++
			if second == 0 && asked > relays {
				t.Fatal("a relay was probed twice within a second")
			}
			due = append(due[1:], path.recordRefusal(now, due[0])...)
		}
		if second == 0 && asked != relays {
			t.Errorf("probed %d of %d relays concurrently", asked, relays)
		}
		now = now.Add(time.Second)
	}

	if most := 60 * probeBatchSize * 5 / 4; asked > most {
		t.Errorf("%d probes in a minute, want at most %d", asked, most)
	}
}

// The relay with the shortest total path is found, even if all others are nearer to this host.
func TestShortestTotalPath(t *testing.T) {
	var nearest []peer.ID
	for n := range byte(3 * probeBatchSize) {
		nearest = append(nearest, peer.ID{n + 1})
	}
	best := nearest[len(nearest)-1]
	now := time.Now()
	var path relayPath

	changes := 0
	for range 10 * compareInterval / time.Second {
		now = now.Add(time.Second)
		path.markWanted(now)
		asked, _ := path.planProbes(now, nearest)
		for _, via := range asked {
			rtt := 300 * time.Millisecond
			if via == best {
				rtt = 80 * time.Millisecond
			}
			if path.recordReceived(now, via, rtt) {
				changes++
			}
		}
	}

	if via, _, _ := path.state(); via != best || changes != 2 {
		t.Errorf("relay = %v after %d choices, want %v after 2", via, changes, best)
	}
}

func TestTimeoutsGrowWithRTT(t *testing.T) {
	const leg = 2 * time.Second
	now := time.Now()
	via := peer.ID{2}
	var path relayPath
	path.markWanted(now)

	now = now.Add(2*leg + time.Second)
	if path.claimTCPDial(now, leg) {
		t.Error("connected over TCP before a distant relay could answer")
	}

	path.recordReceived(now, via, 2*leg)
	if path.recordReceived(now.Add(2*leg), peer.ID{3}, 0) {
		t.Error("gave up a relay within its RTT")
	}

	path.startDraining(now)
	if !path.isDraining(now.Add(leg)) {
		t.Error("accepted a relayed packet that was in flight during the switch to a direct path")
	}
}

// One end is enough to bring up a relayed connection: its data or ping opens a path at the other. Replies open none.
func TestIncomingTrafficOpensAPath(t *testing.T) {
	device, err := net.ListenUDP("udp4", &net.UDPAddr{IP: net.IPv4(127, 0, 0, 1)})
	if err != nil {
		t.Fatal(err)
	}
	defer device.Close()
	r := New(Options{
		Device:  device.LocalAddr().(*net.UDPAddr).Port,
		Tunnels: fakeTunnels{},
		Log:     slog.New(slog.DiscardHandler),
	})
	defer r.closePaths()

	for _, c := range []struct {
		msg   message
		opens bool
	}{
		{message{kind: kindData, id: peer.ID{1}, body: []byte("payload")}, true},
		{message{kind: kindPing, id: peer.ID{2}}, true},
		{message{kind: kindPong, id: peer.ID{3}}, false},
		{message{kind: kindRefuse, id: peer.ID{4}}, false},
		{message{kind: kindEndpoint, id: peer.ID{5}}, false},
	} {
		b := c.msg.append(nil)
		r.deliver(time.Now(), peer.ID{9}, c.msg, b, len(b))
		if path, _ := r.pathTo(time.Now(), c.msg.id, false); (path != nil) != c.opens {
			t.Fatalf("a message of kind %v opens a path: %t, want %t", c.msg.kind, path != nil, c.opens)
		}
	}

	_ = device.SetReadDeadline(time.Now().Add(time.Minute))
	buf := make([]byte, 64)
	if n, err := device.Read(buf); err != nil || string(buf[:n]) != "payload" {
		t.Errorf("the device received %q, %v; want the payload", buf[:n], err)
	}
}

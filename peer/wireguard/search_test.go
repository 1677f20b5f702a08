package wireguard

import (
	"net/netip"
	"slices"
	"testing"
	"time"
)

// TestChoose checks which of the available paths is used. Probes are answered at the endpoints in "open", fastest
// first, and r is a relay on this machine.
func TestChoose(t *testing.T) {
	relay := netip.MustParseAddrPort("127.0.0.1:5000")
	named := func(s string) netip.AddrPort {
		switch s {
		case "":
			return netip.AddrPort{}
		case "r":
			return relay
		}
		return endpointOf(s)
	}

	for _, tc := range []struct {
		what, at, open, relay string
		lost, over            bool
		want                  string
	}{
		{what: "it answers", at: "a", open: "b", relay: "r", want: "a"},
		{what: "a relay, until a direct way opens", at: "r", relay: "r", want: "r"},
		{what: "one opens", at: "r", open: "ba", relay: "r", want: "b"},
		{what: "it is lost: another direct way is better than a relay", at: "a", open: "b", relay: "r", lost: true, want: "b"},
		{what: "it is lost, and no other is open", at: "a", relay: "r", lost: true, want: "r"},
		{what: "nothing answers", at: "a", lost: true, want: "a"},
		{what: "it was never seen", open: "a", lost: true, want: "a"},
		{what: "a handshake is under way: a faster way does not disturb it", at: "a", open: "ba", relay: "r", lost: true, want: "a"},
		{what: "only probes get through there", at: "a", open: "a", relay: "r", lost: true, over: true, want: "r"},
		{what: "the way by a relay is another one", at: "r", relay: "c", want: "c"},
	} {
		var s PathSearch
		now := epoch
		for i, letter := range tc.open {
			s.Answered(now, named(string(letter)), time.Duration(i+1)*time.Millisecond)
		}
		if got := s.Choose(now, named(tc.at), named(tc.relay), tc.lost, tc.over); got != named(tc.want) {
			t.Errorf("%s: %v, want %v", tc.what, got, named(tc.want))
		}
	}
}

// At first nothing gets through, not even probes. As soon as probes succeed, the path is used.
func TestPathRecoversWhenProbesSucceed(t *testing.T) {
	relay, direct := netip.MustParseAddrPort("127.0.0.1:5000"), endpointOf("a")
	var s PathSearch
	if got := s.Choose(epoch, direct, relay, true, true); got != relay {
		t.Errorf("Choose after the direct path was lost = %v, want the relay", got)
	}

	now := epoch.Add(time.Second)
	s.Answered(now, direct, time.Millisecond)
	if got := s.Choose(now, relay, relay, false, false); got != direct {
		t.Errorf("Choose after a probe was answered = %v, want the direct path", got)
	}
}

// If a firewall passes probes but not WireGuard, the peer stays on a relay, and the direct path is retried much later.
// If only packets to the peer are lost, the peer sends via the relay, and the device follows it there.
func TestRelayIsKeptIfOnlyProbesPass(t *testing.T) {
	relay, direct := netip.MustParseAddrPort("127.0.0.1:5000"), endpointOf("a")
	for _, hears := range []bool{false, true} {
		var search PathSearch
		at := relay
		since := epoch
		moves := 0
		for now := epoch; now.Before(epoch.Add(time.Hour)); now = now.Add(time.Second) {
			search.Answered(now, direct, time.Millisecond)
			if hears {
				at = relay
			}
			quiet := now.Sub(since)
			to := search.Choose(now, at, relay, at == direct && quiet > 2*time.Second, at == direct && quiet > 12*time.Second)
			if to != at {
				at, since = to, now
				moves++
			}
			if moves > 3 && search.Ended(now) {
				t.Fatal("the search ended while the path still changes, which would discard its state")
			}
		}
		if moves < 2 || moves > 20 {
			t.Errorf("peer receives = %v: the path changed %d times in an hour, want 2 to 20", hears, moves)
		}
	}
}

func TestSearch(t *testing.T) {
	now := time.Now()
	at := func(s string) netip.AddrPort { return netip.MustParseAddrPort(s) }
	lan, nat, own := at("192.168.1.2:6783"), at("203.0.113.9:40000"), at("203.0.113.9:40001")
	candidates := []netip.AddrPort{lan, nat, lan, at("127.0.0.1:5000"), {}}
	var search PathSearch

	probes := 0
	for range 120 {
		if due := search.Due(now, candidates); len(due) > 0 {
			probes++
			if len(due) != 2 || due[0] != lan || due[1] != nat {
				t.Fatalf("Due = %v, want %v and %v", due, lan, nat)
			}
		}
		now = now.Add(time.Second)
	}
	if probes < 33 || probes > 36 {
		t.Errorf("%d rounds of probes in two minutes, want 33 to 36", probes)
	}

	search.Restart(now)
	search.Probed(own)
	search.Probed(own)
	if due := search.Due(now, candidates); len(due) != 3 || due[2] != own {
		t.Errorf("Due = %v after the peer probed from %v, want that as the third endpoint", due, own)
	}
	if search.Best(now).IsValid() {
		t.Error("a path is open before any reply")
	}

	search.Answered(now, own, 30*time.Millisecond)
	search.Answered(now, lan, 2*time.Millisecond)
	if silent := search.Unanswered(now); len(silent) != 1 || silent[0] != nat {
		t.Errorf("Unanswered = %v, want only %v", silent, nat)
	}
	if best := search.Best(now); best != lan {
		t.Errorf("Best = %v, want %v", best, lan)
	}

	search.Answered(now.Add(4*time.Second), own, 30*time.Millisecond)
	if best := search.Best(now.Add(6 * time.Second)); best != own {
		t.Errorf("Best after the other endpoint went silent = %v, want %v", best, own)
	}
	if search.Best(now.Add(time.Minute)).IsValid() {
		t.Error("an expired reply still counts")
	}
}

// nat translates the addresses of one host.
type nat struct {
	own       netip.Addr
	symmetric bool // uses a different port for each destination
	lets      func(spoken, from netip.AddrPort) bool
	ports     map[uint16][]netip.AddrPort // the destinations that each port has sent to
}

func (n *nat) port(to netip.AddrPort) uint16 {
	if !n.symmetric {
		return 40000
	}
	for port, spoken := range n.ports {
		if slices.Contains(spoken, to) {
			return port
		}
	}
	return uint16(40000 + len(n.ports))
}

// send returns a packet's translated source address, and whether the other host receives it.
func (n *nat) send(to netip.AddrPort, other *nat) (netip.AddrPort, bool) {
	port := n.port(to)
	n.ports[port] = append(n.ports[port], to)
	from := netip.AddrPortFrom(n.own, port)
	spoken := other.ports[to.Port()]
	return from, to.Addr() == other.own && slices.ContainsFunc(spoken, func(s netip.AddrPort) bool { return other.lets(s, from) })
}

// Two hosts behind NATs connect within 3 s after a relay has reported each one's observed endpoint to the other. The
// exceptions are two symmetric NATs, and a symmetric NAT paired with a port-restricted one.
func TestHolePunching(t *testing.T) {
	relay, device := netip.MustParseAddrPort("198.51.100.1:6783"), netip.MustParseAddrPort("127.0.0.1:5000")
	anybody := func(_, _ netip.AddrPort) bool { return true }
	sameAddress := func(spoken, from netip.AddrPort) bool { return spoken.Addr() == from.Addr() }
	samePort := func(spoken, from netip.AddrPort) bool { return spoken == from }
	kinds := []nat{{lets: anybody}, {lets: sameAddress}, {lets: samePort}, {lets: samePort, symmetric: true}}

	for i, one := range kinds {
		for j, two := range kinds {
			var hosts [2]struct {
				nat
				PathSearch
				seen, at netip.AddrPort
			}
			for n, k := range []nat{one, two} {
				k.own, k.ports = netip.AddrFrom4([4]byte{203, 0, 113, byte(n + 1)}), map[uint16][]netip.AddrPort{}
				hosts[n].nat, hosts[n].at = k, device
				hosts[n].seen, _ = hosts[n].send(relay, &nat{})
			}

			// Each host polls once a second, but not at the same time.
			for half := range 7 {
				now := epoch.Add(time.Duration(half) * time.Second / 2)
				h, other := &hosts[half%2], &hosts[(half+1)%2]
				for _, to := range h.Due(now, []netip.AddrPort{other.seen}) {
					from, arrives := h.send(to, &other.nat)
					if !arrives {
						continue
					}
					other.Probed(from)
					if _, back := other.send(from, &h.nat); back {
						h.Answered(now, to, 20*time.Millisecond)
					}
				}
				h.at = h.Choose(now, h.at, device, false, false)
			}

			// One direct endpoint is enough, because the other host roams to the source of what it receives.
			meet := !hosts[0].at.Addr().IsLoopback() || !hosts[1].at.Addr().IsLoopback()
			if want := i+j < 5; meet != want {
				t.Errorf("NAT kinds %d and %d: connected = %v, want %v", i, j, meet, want)
			}
		}
	}
}

package wireguard

import (
	"fmt"
	"math/rand/v2"
	"net/netip"
	"strconv"
	"strings"
	"testing"
	"time"
)

// TestPath runs scripts. Each line covers one second or a range of seconds, and gives the device's status at that time:
// at=LETTER is its endpoint, hs=SECOND its last handshake, and rx= and tx= its counters. Omitted values are those of
// the previous line. "doubt" means that this host's addresses have changed. The expected step follows "->". It names
// the next endpoint, one of the candidates a and b.
func TestPath(t *testing.T) {
	for name, script := range map[string]string{
		"a new peer: each endpoint has its turn": `
			0                -> next a
			1  at=a tx=148   -> ask
			5                -> ask
			6  tx=296        -> next b
			7  at=b          -> ask
			12 tx=444        -> next a`,
		"an answer: it stays": `
			0  at=a tx=148             -> ask
			1  tx=180 rx=92 hs=1       -> stay
			29                         -> stay`,
		"idle: a few keepalives need no answer": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			25  tx=180                 -> stay
			50  tx=212                 -> stay
			75  tx=244                 -> stay
			100 tx=276                 -> stay
			125 tx=308                 -> ask
			126 tx=404 rx=188          -> stay`,
		"a retransmission gets no answer either": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			10  tx=244                 -> stay
			11  tx=340                 -> ask`,
		"no answer to twelve pings: the next endpoint": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			10-21 tx=1096              -> ask
			22                         -> next b
			23  at=b                   -> ask
			24  tx=1864 rx=188         -> stay`,
		"an answer to the last ping": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			10-21 tx=1000              -> ask
			22  rx=188                 -> stay`,
		"a host that stood still has not asked": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			1   tx=1000                -> ask
			90                         -> ask
			91  rx=188                 -> stay`,
		"nothing can be sent there": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			29                         -> stay
			30-41                      -> ask
			42                         -> next b`,
		"handshakes come, and the answers do not arrive": `
			0   at=a                   -> ask
			1   rx=148 tx=92           -> ask
			5   rx=296 tx=184          -> next b`,
		"it writes from elsewhere": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			9   at=x rx=188            -> stay
			20                         -> stay`,
		"a handshake from elsewhere is under way": `
			0   at=a                   -> ask
			4   at=x rx=148 tx=92      -> ask
			8                          -> ask
			9                          -> next a`,
		"where it was last heard has a turn, too": `
			0   at=x hs=0 rx=92 tx=148 -> stay
			1   doubt                  -> ask
			6                          -> next a
			7   at=a                   -> ask
			12                         -> next b
			13  at=b                   -> ask
			18                         -> next x`,
		"this host has another address: at once": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			1   doubt                  -> ask
			2   tx=244 rx=188          -> stay`,
		"a restarted router finds a session": `
			0   at=x hs=-60 rx=5000 tx=9 -> stay
			20  tx=241                   -> ask`,
		"a restarted router finds none": `
			0   at=x hs=-181 rx=5000 tx=9 -> ask
			5                             -> next a`,
		"the peer was made anew: counters start again": `
			0   at=a hs=0 rx=92 tx=148 -> stay
			1   hs= rx=0 tx=0          -> stay
			2   tx=148                 -> ask
			3   tx=240 rx=92 hs=3      -> stay`,
	} {
		t.Run(name, func(t *testing.T) {
			var path Path
			var st PeerStatus
			for line := range strings.Lines(strings.TrimSpace(script)) {
				in, want, _ := strings.Cut(strings.TrimSpace(line), "->")
				f := strings.Fields(in)
				for _, w := range f[1:] {
					say(t, &st, w)
				}
				first, last, several := strings.Cut(f[0], "-")
				if !several {
					last = first
				}

				for now := second(first); !now.After(second(last)); now = now.Add(time.Second) {
					if strings.Contains(in, "doubt") {
						path.MarkUnverified(now)
					}
					path.Observe(now, st)
					step := path.Step(now)
					got := string(step)
					switch step {
					case StepPing:
						path.RecordProbe(now)
					case StepNextEndpoint:
						got += " " + letterOf(path.Next([]netip.AddrPort{endpointOf("a"), endpointOf("b")}))
					}
					if got != strings.TrimSpace(want) {
						t.Fatalf("step %s: got %s at %v", strings.TrimSpace(line), got, now.Sub(epoch))
					}
				}
			}
		})
	}
}

func say(t *testing.T, st *PeerStatus, word string) {
	name, v, _ := strings.Cut(word, "=")
	n, _ := strconv.ParseInt(v, 10, 64)
	switch name {
	case "at":
		st.Endpoint = endpointOf(v)
	case "hs":
		st.LastHandshake = (time.Time{})
		if v != "" {
			st.LastHandshake = second(v)
		}
	case "rx":
		st.RxBytes = n
	case "tx":
		st.TxBytes = n
	case "doubt":
	default:
		t.Fatalf("unknown word %q in the script", word)
	}
}

var epoch = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)

func second(s string) time.Time {
	n, _ := strconv.Atoi(s)
	return epoch.Add(time.Duration(n) * time.Second)
}

func endpointOf(letter string) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{192, 0, 2, letter[0]}), 6783)
}

func letterOf(a netip.AddrPort) string {
	if !a.IsValid() {
		return "-"
	}
	return string(rune(a.Addr().As4()[3]))
}

// Setting the clock does not affect sessions.
func TestPathSurvivesClockChanges(t *testing.T) {
	// The time has a monotonic reading, as in the router.
	now := time.Now()
	var p Path
	p.Observe(now, PeerStatus{Endpoint: endpointOf("a"), RxBytes: 92, LastHandshake: now.Add(-time.Minute).Round(0)})
	if !p.Session(now.Add(119 * time.Second)) {
		t.Error("the session expired before 180 s")
	}
	if p.Session(now.Add(120 * time.Second)) {
		t.Error("the session outlived 180 s")
	}

	// The clock was ahead at this handshake, and was then set back.
	ahead := PeerStatus{Endpoint: endpointOf("a"), RxBytes: 93, LastHandshake: now.Add(time.Hour).Round(0)}
	p.Observe(now, ahead)
	if !p.Session(now.Add(179*time.Second)) || p.Session(now.Add(180*time.Second)) {
		t.Error("a handshake with a future timestamp was not treated as current")
	}
}

// The clock is stepped forward between a handshake and the poll that reports it.
func TestHandshakeJustBeforeStep(t *testing.T) {
	now := time.Now()
	var p Path
	p.Observe(now.Add(-time.Second), PeerStatus{Endpoint: endpointOf("a")})
	p.Observe(now, PeerStatus{Endpoint: endpointOf("a"), RxBytes: 92, LastHandshake: time.Unix(20, 0)})
	if age := now.Sub(p.LastHandshake(now)); age != time.Second || !p.Session(now) {
		t.Errorf("the session's age is %v, want 1s", age)
	}
}

// wire simulates hosts with WireGuard devices, one second at a time. Sessions never expire, and endpoints roam to
// the sender's address. A device sends a keepalive when a tunnel has been idle for 25 s, or when received data has
// gone unanswered for 10 s.
type wire struct {
	rng   *rand.Rand
	loss  float64
	deaf  bool // the hosts ignore pings
	now   time.Time
	at    []netip.AddrPort   // each host's address
	named [][]netip.AddrPort // by host: its endpoints, as the others know them
	ends  [][]end            // by host and peer
	moved int                // how many endpoints were set
}

type end struct {
	st   PeerStatus
	path Path
	used time.Time // when the tunnel last carried a packet
	owes time.Time // when unanswered data arrived, or zero if there is none
}

func newWire(hosts int, loss float64) *wire {
	w := &wire{rng: rand.New(rand.NewPCG(1, 2)), loss: loss, now: epoch}
	for i := range hosts {
		w.at = append(w.at, w.address(i))
		// Each host also has an unreachable endpoint.
		w.named = append(w.named, []netip.AddrPort{w.at[i], endpointOf("z")})
		w.ends = append(w.ends, make([]end, hosts))
	}

	for i := range hosts {
		for j := range hosts {
			w.ends[i][j] = end{st: PeerStatus{Endpoint: w.at[j], RxBytes: 92, TxBytes: 148}, used: w.now}
		}
	}
	return w
}

func (w *wire) address(n int) netip.AddrPort {
	return netip.AddrPortFrom(netip.AddrFrom4([4]byte{10, 0, byte(n >> 8), byte(n)}), 6783)
}

// send reports whether a packet arrives.
func (w *wire) send(from, to int) bool {
	a, b := &w.ends[from][to], &w.ends[to][from]
	a.st.TxBytes, a.used, a.owes = a.st.TxBytes+32, w.now, time.Time{}
	if a.st.Endpoint != w.at[to] || w.rng.Float64() < w.loss {
		return false
	}
	b.st.RxBytes, b.st.Endpoint, b.used = b.st.RxBytes+32, w.at[from], w.now
	return true
}

func (w *wire) ping(from, to int) {
	if !w.send(from, to) {
		return
	}
	e := &w.ends[to][from]
	if !w.deaf {
		w.send(to, from)
	} else if e.owes.IsZero() {
		e.owes = w.now
	}
}

// second runs one round of every router.
func (w *wire) second() {
	w.now = w.now.Add(time.Second)
	for i := range w.ends {
		for j := range w.ends[i] {
			e := &w.ends[i][j]
			if i == j {
				continue
			}
			if w.now.Sub(e.used) >= 25*time.Second || (!e.owes.IsZero() && w.now.Sub(e.owes) >= 10*time.Second) {
				w.send(i, j)
			}

			e.st.LastHandshake = w.now.Add(-time.Minute)
			e.path.Observe(w.now, e.st)
			switch e.path.Step(w.now) {
			case StepPing:
				e.path.RecordProbe(w.now)
				w.ping(i, j)
			case StepNextEndpoint:
				if next := e.path.Next(w.named[j]); next.IsValid() {
					e.st.Endpoint = next
					w.moved++
				}
			}
		}
	}
}

// In a mesh of 50 hosts, most pairs are idle. That must not change any endpoint.
func TestIdlePathsKeepTheirEndpoints(t *testing.T) {
	for _, tt := range []struct {
		loss float64
		deaf bool
	}{{0, false}, {0.05, false}, {0, true}} {
		w := newWire(50, tt.loss)
		w.deaf = tt.deaf
		for range 300 {
			w.second()
		}
		if w.moved > 0 {
			t.Errorf("%+v: endpoints changed %d times, want 0", tt, w.moved)
		}
	}
}

// Hosts that change their addresses reconnect within 40 s, however many others move with them and however late their
// new addresses become known.
func TestMovedHostsReconnect(t *testing.T) {
	for _, known := range []int{0, 3, 20} {
		for movers := 1; movers <= 4; movers++ {
			t.Run(fmt.Sprintf("%d hosts, known after %d s", movers, known), func(t *testing.T) {
				w := newWire(4, 0.02)
				for range 100 {
					w.second()
				}

				for i := range movers {
					w.at[i] = w.address(1000 + i)
					for j := range w.ends[i] {
						w.ends[i][j].path.MarkUnverified(w.now)
					}
				}
				for s := range 40 {
					if s == known {
						for i := range movers {
							w.named[i] = []netip.AddrPort{endpointOf("z"), w.at[i]}
						}
					}
					w.second()
				}

				for i := range w.ends {
					for j := range w.ends[i] {
						if e := w.ends[i][j]; i != j && e.st.Endpoint != w.at[j] {
							t.Errorf("host %d has host %d at the endpoint %v, want %v", i, j, e.st.Endpoint, w.at[j])
						}
					}
				}
			})
		}
	}
}

// Whatever the device reports, the next endpoint is one of the peer's known endpoints, and not the current one.
func FuzzPath(f *testing.F) {
	f.Add([]byte{0, 1, 1, 0, 0, 5, 2, 1, 1, 9})
	f.Fuzz(func(t *testing.T, data []byte) {
		var path Path
		now := epoch
		known := make(map[netip.AddrPort]bool)
		for ; len(data) >= 5; data = data[5:] {
			now = now.Add(time.Duration(int8(data[0])) * time.Second)
			var cs []netip.AddrPort
			for i := range data[1] % 4 {
				cs = append(cs, endpointOf(string(rune('a'+i))))
			}
			st := PeerStatus{RxBytes: int64(data[3]), TxBytes: int64(data[4])}
			if data[2]&1 != 0 {
				st.Endpoint = endpointOf(string(rune('a' + data[2]>>4)))
			}
			if data[2]&2 != 0 {
				st.LastHandshake = now.Add(-time.Duration(data[3]) * time.Second)
			}
			for _, c := range append(cs, st.Endpoint) {
				known[c] = true
			}

			path.Observe(now, st)
			if got := path.Next(cs); got.IsValid() && (!known[got] || got == st.Endpoint) {
				t.Fatalf("Next = %s, want a candidate other than the current %s", got, st.Endpoint)
			}
		}
	})
}

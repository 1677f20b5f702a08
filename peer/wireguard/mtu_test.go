package wireguard

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

func TestSearchMTU(t *testing.T) {
	for _, tc := range []struct {
		name                         string
		guess, largest, path, expect int
		asks                         int // maximum number of probes; a size that does not pass takes mtuTries
	}{
		{"a healthy path", 1420, 1420, 1420, 1420, 1},
		{"1,400 bytes, IPv4", 1420, 1420, 1328, 1328, 30},
		{"as narrow as it was", 1328, 1420, 1328, 1328, 1 + mtuTries},
		{"wider again", 1328, 1420, 1420, 1420, 8},
		{"a little wider", 1328, 1420, 1380, 1376, 20},
		{"narrower than it was", 1328, 1420, 1296, 1296, 50},
		{"only a check", 1328, 1328, 1328, 1328, 1},
		{"jumbo frames at both ends only", 8920, 8920, 1420, 1408, 50},
		{"the smallest", 1420, 1420, 576, 576, 50},
		{"a larger device than before", 1420, 8920, 8920, 8920, 15},
		{"a smaller device than before", 1420, 1280, 1280, 1280, 1},
		{"a device below the smallest", 500, 500, 500, 500, 0},
	} {
		t.Run(tc.name, func(t *testing.T) {
			asks := 0
			got, err := SearchMTU(tc.guess, tc.largest, func(size int) (bool, error) {
				asks++
				if size > tc.largest {
					t.Errorf("probed %d bytes, want at most %d", size, tc.largest)
				}
				return size <= tc.path, nil
			})
			if got != tc.expect || err != nil || asks > tc.asks {
				t.Errorf("SearchMTU = %d, %v after %d probes; want %d after at most %d",
					got, err, asks, tc.expect, tc.asks)
			}
		})
	}
}

// Packet loss does not lower the path MTU, and a silent peer gives no result.
func TestSearchMTULoss(t *testing.T) {
	seed := rand.Uint64()
	rnd := rand.New(rand.NewPCG(seed, 0))
	silent := errors.New("silent")

	wrong := 0
	const runs = 10_000
	for range runs {
		got, err := SearchMTU(1420, 1420, func(int) (bool, error) {
			big, small := rnd.Float64() > 0.2, rnd.Float64() > 0.2
			if !big && !small {
				return false, silent
			}
			return big, nil
		})
		if got != 1420 || err != nil {
			wrong++
		}
	}
	if wrong > runs/1000 {
		t.Errorf("%d of %d searches found a wrong MTU at 20%% loss, want at most 0.1%% (seed %d)", wrong, runs, seed)
	}

	if _, err := SearchMTU(1420, 1420, func(int) (bool, error) { return false, silent }); !errors.Is(err, silent) {
		t.Errorf("SearchMTU with a silent peer = %v, want the probe's error", err)
	}
}

func TestConfirmTooBig(t *testing.T) {
	silent := errors.New("silent")
	for _, tc := range []struct {
		name    string
		answers []bool
		want    bool
	}{
		{"a forged error", []bool{true}, false},
		{"a forged error and a lost probe", []bool{false, true}, false},
		{"a true error", []bool{false, false}, true},
		{"a silent peer", nil, false},
	} {
		got, _ := ConfirmTooBig(1420, func(int) (yes bool, err error) {
			if len(tc.answers) == 0 {
				return false, silent
			}
			yes, tc.answers = tc.answers[0], tc.answers[1:]
			return yes, nil
		})
		if got != tc.want {
			t.Errorf("%s: confirmed = %v, want %v", tc.name, got, tc.want)
		}
	}
}

// pmtuEnd is one end of a simulated path.
type pmtuEnd struct {
	PathMTU
	st               PeerStatus
	probes, searches int // searches are the probes that tried a larger MTU
}

// pmtuPath simulates both ends of a path, a second at a time. Probes and their replies count as traffic.
type pmtuPath struct {
	now         time.Time
	device, mtu int
	ends        [2]pmtuEnd
}

// run makes the first end send perSecond bytes, in addition to gossip.
func (p *pmtuPath) run(d time.Duration, perSecond int64) {
	for range d / time.Second {
		p.now = p.now.Add(time.Second)
		p.ends[0].st.TxBytes += perSecond
		for i := range p.ends {
			self, other := &p.ends[i], &p.ends[1-i]
			self.st.TxBytes += 400
			guess, upTo, due := self.Due(p.now, self.st, p.device)
			if !due {
				continue
			}

			self.probes++
			if upTo > guess {
				self.searches++
			}
			mtu, err := SearchMTU(guess, upTo, func(size int) (bool, error) {
				const small = 2 * (smallPingSize + 32)
				self.st.TxBytes += int64(size + 32 + small)
				other.st.TxBytes += small
				if size <= p.mtu {
					other.st.TxBytes += int64(size + 32)
					return true, nil
				}
				fillers := int64(fillersFor(size)*(fillerPingSize+32) + small/2)
				self.st.TxBytes += int64(size+32) + fillers
				other.st.TxBytes += fillers
				return false, nil
			})
			self.Measured(p.now, mtu, err)
		}
	}
}

func TestPathMTU(t *testing.T) {
	for _, tc := range []struct{ device, lower int }{{1420, 1328}, {1420, 576}, {8920, 1408}} {
		path := &pmtuPath{now: time.Unix(1_000_000, 0), device: tc.device, mtu: tc.device}
		a, b := &path.ends[0], &path.ends[1]
		a.st.TxBytes = 1 << 30 // from before this router started
		idle := func(when string) {
			t.Helper()
			path.run(time.Minute, 0)
			before := a.probes + b.probes
			path.run(24*time.Hour, 0)
			if a.probes+b.probes != before {
				t.Errorf("%+v: %d probes of an idle path %s", tc, a.probes+b.probes-before, when)
			}
		}
		expect := func(when string, want int) {
			t.Helper()
			if got := a.MTU(tc.device); got != want {
				t.Errorf("%+v: MTU %d %s, want %d", tc, got, when, want)
			}
		}

		idle("at first")
		if a.probes > 0 {
			t.Errorf("%+v: a path was probed before it carried traffic", tc)
		}

		path.run(time.Minute, 1<<20)
		if a.probes != 30 {
			t.Errorf("%+v: %d probes in a busy minute, want 30", tc, a.probes)
		}
		idle("after a transfer")

		path.mtu = tc.lower
		path.run(mtuProbePackets*time.Second, int64(tc.device))
		expect("after retransmissions of one segment", tc.lower)
		path.run(time.Hour, 1<<20)
		if a.searches < 5 || a.searches > 15 {
			t.Errorf("%+v: %d searches for a larger MTU in an hour, want 5 to 15", tc, a.searches)
		}
		idle("with a lower MTU")

		path.mtu = tc.device
		path.run(time.Second, 1<<20)
		expect("after the path has recovered", tc.device)

		path.mtu = tc.lower
		path.run(time.Hour, 1<<20)
		path.mtu, a.st.Endpoint = tc.device, netip.MustParseAddrPort("192.0.2.2:6783")
		path.run(2*time.Second, 1<<20)
		expect("at another endpoint", tc.device)
	}
}

// The device's MTU follows the kernel's PMTU cache. A probed MTU survives both the expiry of a
// cache entry and a silent peer.
func TestPathMTUIsKept(t *testing.T) {
	var p PathMTU
	now := time.Unix(1_000_000, 0)
	if !p.Set(now, 1328, 1420) || p.Set(now, 1320, 1320) || p.MTU(1320) != 1320 {
		t.Errorf("MTU = %d while the kernel has cached 1320, want 1320 and no reported change", p.MTU(1320))
	}
	if p.Measured(now, 0, errors.New("silent")) || p.MTU(1420) != 1328 {
		t.Errorf("MTU after a failed measurement = %d, want 1328 and no change", p.MTU(1420))
	}
}

func TestIdlePathIsProbedOncePerEndpoint(t *testing.T) {
	var p PathMTU
	now := time.Unix(1_000_000, 0)
	for i, step := range []struct {
		endpoint string
		due      bool
	}{{"192.0.2.1:1", true}, {"192.0.2.1:1", false}, {"127.0.0.1:2", true}, {"127.0.0.1:2", false}} {
		now = now.Add(time.Hour)
		st := PeerStatus{Endpoint: netip.MustParseAddrPort(step.endpoint)}
		p.ProbeIfNew(st.Endpoint)
		if _, _, due := p.Due(now, st, 1420); due != step.due {
			t.Errorf("step %d: due = %t, want %t", i, due, step.due)
		}
		p.Measured(now, 1420, nil)
	}
}

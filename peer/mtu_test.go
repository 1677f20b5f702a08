package peer

import (
	"errors"
	"math/rand/v2"
	"net/netip"
	"testing"
	"time"
)

func TestSearchMTU(t *testing.T) {
	for _, c := range []struct {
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
		t.Run(c.name, func(t *testing.T) {
			asks := 0
			got, err := SearchMTU(c.guess, c.largest, func(size int) (bool, error) {
				asks++
				if size > c.largest {
					t.Errorf("probed %d bytes, want at most %d", size, c.largest)
				}
				return size <= c.path, nil
			})
			if got != c.expect || err != nil || asks > c.asks {
				t.Errorf("SearchMTU = %d, %v after %d probes; want %d after at most %d",
					got, err, asks, c.expect, c.asks)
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
	for _, c := range []struct {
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
			if len(c.answers) == 0 {
				return false, silent
			}
			yes, c.answers = c.answers[0], c.answers[1:]
			return yes, nil
		})
		if got != c.want {
			t.Errorf("%s: confirmed = %v, want %v", c.name, got, c.want)
		}
	}
}

// pmtuEnd is one end of a simulated path.
type pmtuEnd struct {
	PathMTU
	st               Status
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
			e, other := &p.ends[i], &p.ends[1-i]
			e.st.TxBytes += 400
			guess, upTo, due := e.Due(p.now, e.st, p.device)
			if !due {
				continue
			}
			e.probes++
			if upTo > guess {
				e.searches++
			}
			mtu, err := SearchMTU(guess, upTo, func(size int) (bool, error) {
				const small = 2 * (smallPing + 32)
				e.st.TxBytes += int64(size + 32 + small)
				other.st.TxBytes += small
				if size <= p.mtu {
					other.st.TxBytes += int64(size + 32)
					return true, nil
				}
				fillers := int64(fillersFor(size)*(fillerPing+32) + small/2)
				e.st.TxBytes += int64(size+32) + fillers
				other.st.TxBytes += fillers
				return false, nil
			})
			e.Measured(p.now, mtu, err)
		}
	}
}

func TestPathMTU(t *testing.T) {
	for _, c := range []struct{ device, lower int }{{1420, 1328}, {1420, 576}, {8920, 1408}} {
		p := &pmtuPath{now: time.Unix(1_000_000, 0), device: c.device, mtu: c.device}
		a, b := &p.ends[0], &p.ends[1]
		a.st.TxBytes = 1 << 30 // from before this router started
		idle := func(when string) {
			t.Helper()
			p.run(time.Minute, 0)
			before := a.probes + b.probes
			p.run(24*time.Hour, 0)
			if a.probes+b.probes != before {
				t.Errorf("%+v: %d probes of an idle path %s", c, a.probes+b.probes-before, when)
			}
		}
		expect := func(when string, want int) {
			t.Helper()
			if got := a.MTU(c.device); got != want {
				t.Errorf("%+v: MTU %d %s, want %d", c, got, when, want)
			}
		}
		idle("at first")
		if a.probes > 0 {
			t.Errorf("%+v: a path was probed before it carried traffic", c)
		}
		p.run(time.Minute, 1<<20)
		if a.probes != 30 {
			t.Errorf("%+v: %d probes in a busy minute, want 30", c, a.probes)
		}
		idle("after a transfer")

		p.mtu = c.lower
		p.run(mtuPackets*time.Second, int64(c.device))
		expect("after retransmissions of one segment", c.lower)
		p.run(time.Hour, 1<<20)
		if a.searches < 5 || a.searches > 15 {
			t.Errorf("%+v: %d searches for a larger MTU in an hour, want 5 to 15", c, a.searches)
		}
		idle("with a lower MTU")

		p.mtu = c.device
		p.run(time.Second, 1<<20)
		expect("after the path has recovered", c.device)

		p.mtu = c.lower
		p.run(time.Hour, 1<<20)
		p.mtu, a.st.Endpoint = c.device, netip.MustParseAddrPort("192.0.2.2:6783")
		p.run(2*time.Second, 1<<20)
		expect("at another endpoint", c.device)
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
		st := Status{Endpoint: netip.MustParseAddrPort(step.endpoint)}
		p.ProbeIfNew(st.Endpoint)
		if _, _, due := p.Due(now, st, 1420); due != step.due {
			t.Errorf("step %d: due = %t, want %t", i, due, step.due)
		}
		p.Measured(now, 1420, nil)
	}
}

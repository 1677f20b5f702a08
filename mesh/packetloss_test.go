package mesh

import (
	"fmt"
	"log/slog"
	"sync"
	"testing"
	"time"

	"weft/dev/simnet"
	"weft/dev/testenv"
)

// falseFailures watches healthy hosts for the given time. It returns how often one saw another as failed, and the
// longest such period. It checks on every change that a router reports, so it misses none.
func (w *world) falseFailures(long time.Duration, bs ...*box) (n int, worst time.Duration) {
	var mu sync.Mutex // guards n, worst and since
	since := make(map[[2]*box]time.Time)
	look := func(a *box) {
		mu.Lock()
		defer mu.Unlock()
		for _, b := range bs {
			k := [2]*box{a, b}
			at, failed := since[k]
			switch {
			case a == b:
			case a.sees(b) != Alive && !failed:
				n++
				since[k] = time.Now()
			case a.sees(b) == Alive && failed:
				worst = max(worst, time.Since(at))
				delete(since, k)
			}
		}
	}

	w.setWatch(look)
	defer w.setWatch(nil)
	for _, a := range bs {
		look(a)
	}
	advance(long)

	mu.Lock()
	defer mu.Unlock()
	for _, at := range since {
		worst = max(worst, time.Since(at))
	}
	return n, worst
}

// meet starts n hosts and waits until they form one mesh.
func (w *world) meet(n int) (bs []*box) {
	w.t.Helper()
	for i := range n {
		bs = append(bs, w.box(fmt.Sprintf("host%d", i+1)))
		if i == 0 {
			bs[0].found()
		} else {
			bs[i].join(bs[0])
		}
	}
	w.within(30*time.Second, "one mesh", func() bool { return oneMesh(bs...) })
	return bs
}

// No healthy host is declared failed, even if streams lose as many packets as datagrams do.
//
//weft:stage long-simulations
func TestPacketLossCausesNoFalseFailures(t *testing.T) {
	for _, tc := range []struct {
		hosts int
		loss  float64
		long  time.Duration
		worst time.Duration // the longest that a host may wrongly count as failed
	}{
		{10, 0.10, 5 * time.Minute, 0},
		{10, 0.20, 10 * time.Minute, 0},
		{10, 0.40, 10 * time.Minute, 5 * time.Second},
		{50, 0.20, 4 * time.Minute, 0}, // many probes, which expose rare failures
		// Most of these runs have a false failure. It usually ends within 5 s, but the packets that end it are lost
		// too.
		{50, 0.40, 2 * time.Minute, 30 * time.Second},
	} {
		if testing.Short() && tc.hosts > 10 {
			continue
		}
		t.Run(fmt.Sprintf("%d hosts %.0f%%", tc.hosts, 100*tc.loss), func(t *testing.T) {
			if tc.hosts > 10 {
				testenv.Heavy(t)
			}
			bubble(t, func(t *testing.T, w *world) {
				w.log = slog.New(slog.DiscardHandler)
				bs := w.meet(tc.hosts)

				w.net.SetDefault(simnet.Link{Delay: 5 * time.Millisecond, Jitter: 10 * time.Millisecond, Loss: tc.loss})
				n, worst := w.falseFailures(tc.long, bs...)
				t.Logf("%d false failures, undone within %v", n, worst)
				if worst > tc.worst || (tc.worst == 0 && n > 0) {
					t.Errorf("a healthy host was declared failed %d times, for up to %v\n%s", n, worst, w.dump())
				}

				w.net.SetDefault(simnet.Link{Delay: time.Millisecond})
				bs[0].append("web")
				w.within(10*time.Second, "one mesh", func() bool { return oneMesh(bs...) })
			})
		})
	}
}

// A bad link or a suspended machine has no effect once the fault is over. If only the link between two hosts is
// bad, neither counts as failed, because the other hosts can reach both.
//
//weft:stage long-simulations
func TestRecoveryFromTransientFaults(t *testing.T) {
	for _, tc := range []struct {
		name    string
		trouble func(w *world, a, b *box)
		failed  bool // a host may count as failed during the fault
	}{
		{"one-way link", func(w *world, a, b *box) { w.net.CutOneWay(a.host, b.host) }, false},
		{"cut link", func(w *world, a, b *box) { w.net.Cut(a.host, b.host) }, false},
		{"flapping link", func(w *world, a, b *box) {
			for range 30 {
				w.net.Cut(a.host, b.host)
				time.Sleep(1500 * time.Millisecond)
				w.net.Heal(a.host, b.host)
				time.Sleep(500 * time.Millisecond)
			}
		}, false},
		{"host that receives nothing", func(w *world, a, b *box) {
			for _, x := range w.boxes {
				if x != a {
					w.net.CutOneWay(x.host, a.host)
				}
			}
		}, true},
		{"host whose packets are all dropped", func(w *world, a, b *box) {
			for _, x := range w.boxes {
				if x != a {
					w.net.CutOneWay(a.host, x.host)
				}
			}
		}, true},
		{"suspended for 3s", func(w *world, a, b *box) { a.host.Pause(3 * time.Second) }, false},
		{"suspended for 30s", func(w *world, a, b *box) { a.host.Pause(30 * time.Second) }, true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				bs := w.meet(5)
				go tc.trouble(w, bs[1], bs[2])
				n, worst := w.falseFailures(time.Minute, bs...)

				bs[1].append("web")
				bs[2].append("db")
				for _, x := range bs {
					for _, y := range bs {
						if x != y {
							w.net.Heal(x.host, y.host)
						}
					}
				}
				took := w.within(10*time.Second, "healed", func() bool { return oneMesh(bs...) })
				t.Logf("declared failed %d times, for up to %v; healed %v after the fault", n, worst, took)
				if n > 0 && !tc.failed {
					t.Errorf("a healthy host was declared failed\n%s", w.dump())
				}

				if n, worst := w.falseFailures(time.Minute, bs...); n > 0 {
					t.Errorf("a minute later: declared failed %d times, for up to %v\n%s", n, worst, w.dump())
				}
			})
		})
	}
}

// Gossip declares a healthy host dead while its tunnel has been idle for a while, which is normal in a large mesh.
// The host is pinged before it counts as failed.
func TestIdleHostIsPingedBeforeItFails(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		// Without discovery it does not redial lost hosts, so it depends on the ping.
		a.found(func(o *Options) { o.Discovery = false })
		b.join(a)
		c.join(a)
		r := newRogue(t, w, a)
		all := []*box{a, b, c, r.box}
		w.within(30*time.Second, "one mesh", func() bool { return oneMesh(all...) })

		for i := range 10 {
			w.net.CutOneWay(b.host, a.host)
			w.within(time.Minute, "a silent tunnel", func() bool {
				silent, _ := a.LastReceive(b.id.ID())
				return silent > tunnelGrace+time.Second
			})
			if a.sees(b) != Alive {
				t.Fatalf("host2 is %v, although the others vouch for it", a.sees(b))
			}

			w.net.Heal(b.host, a.host)
			r.say(a, r.seal(dead(b.mesh.writer.rec.Name(), r.mesh.writer.rec.Name(), uint32(100+i)), nil))
			gone, answered := false, false
			for ms := range 5000 {
				advance(time.Millisecond)
				gone = gone || len(a.mesh.members.randomLiveHosts(directMax)) < 3
				silent, _ := a.LastReceive(b.id.ID())
				// The reply must arrive before host2 can refute the rumour through gossip.
				answered = answered || (silent < time.Second && ms < 100)
				if a.sees(b) != Alive {
					t.Fatalf("host2 is %v, want alive", a.sees(b))
				}
			}
			if !gone || !answered {
				t.Fatalf("gossip declared host2 dead: %v; it replied to a ping: %v", gone, answered)
			}
			w.within(30*time.Second, "one mesh", func() bool { return oneMesh(all...) })
		}
	})
}

package mesh

import (
	"fmt"
	"log/slog"
	"testing"
	"time"
)

const longNames = 500

// longLog bootstraps a mesh of one host, with an oplog of 430 KB and an uplink of rate bytes per second.
func (w *world) longLog(rate int) *box {
	w.t.Helper()
	w.log = slog.New(slog.DiscardHandler)
	a := w.box("host1")
	a.found()
	advance(time.Second)
	for i := range longNames {
		a.append(fmt.Sprintf("%d %0800d", i, i))
	}
	advance(5 * time.Second)
	a.host.SetUplink(rate)
	return a
}

// newcomers launches n hosts simultaneously, with a as their target. It also returns the time that sending a's
// oplog once to each of them takes.
func (w *world) newcomers(a *box, n, rate int) (bs []*box, whole time.Duration) {
	w.t.Helper()
	for i := range n {
		b := w.box(fmt.Sprint("new", i))
		b.join(a)
		bs = append(bs, b)
	}

	a.mesh.mu.Lock()
	size := held(a.mesh)
	a.mesh.mu.Unlock()
	return bs, time.Duration(n*size) * time.Second / time.Duration(rate)
}

func haveAll(a *box, bs []*box) bool {
	for _, b := range bs {
		if len(b.names(a)) < longNames || b.sees(a) != Alive || a.sees(b) != Alive {
			return false
		}
	}
	return true
}

// However many hosts join concurrently over one uplink, and whether or not their tunnels exist, each entry is sent
// to each of them about once.
//
//weft:stage long-simulations
func TestJoinsShareAnUplink(t *testing.T) {
	for name, tc := range map[string]struct {
		newcomers, rate int
		tunnels         bool
	}{
		"many hosts":                 {20, 1 << 20, false},
		"a slow uplink":              {8, 128 << 10, false},
		"a slow uplink with tunnels": {8, 128 << 10, true},
		"a slower one":               {12, 64 << 10, false},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.joinsOnly = !tc.tunnels
				a := w.longLog(tc.rate)

				bs, whole := w.newcomers(a, tc.newcomers, tc.rate)
				before := a.host.Sent().StreamBytes
				took := w.within(2*whole+10*time.Second, "all joins", func() bool { return haveAll(a, bs) })
				sent := time.Duration(a.host.Sent().StreamBytes-before) * time.Second / time.Duration(tc.rate)
				t.Logf("all joined after %v, at best %v", took, whole)
				if sent > whole*3/2 {
					t.Errorf("what takes %v was sent in %v", whole, sent)
				}
				// No host is blamed for the shared uplink.
				for _, x := range w.boxes {
					for _, o := range x.mesh.Rejections() {
						t.Errorf("%s recorded the rejection %+v, want none", x.name, o)
					}
				}
			})
		})
	}
}

// If a link can carry the oplog within the time limit of a sync, one sync is enough. On a slower link, each
// interrupted sync still delivers some entries.
//
//weft:stage long-simulations
func TestJoinOverASlowLink(t *testing.T) {
	for name, tc := range map[string]struct {
		rate int
		slow bool // a sync times out
	}{"just above the minimum speed": {minSpeed * 5 / 4, false}, "slower": {minSpeed / 2, true}} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a := w.longLog(tc.rate)
				bs, whole := w.newcomers(a, 1, tc.rate)
				took := w.within(whole*3/2+20*time.Second, "the join", func() bool { return haveAll(a, bs) })
				t.Logf("joined after %v, at best %v", took, whole)
				if cut := bs[0].mesh.Counters()["repairs"] > 1; cut != tc.slow {
					t.Errorf("needed several syncs: %v", cut)
				}
			})
		})
	}
}

// A host restarts during a sync, or its link fails. The sync resumes soon after the host is back, although the
// other side has noticed nothing.
func TestInterruptedJoinResumes(t *testing.T) {
	for name, breaks := range map[string]func(*world, *box, *box){
		"a crash": func(w *world, a, b *box) {
			b.crash()
			advance(time.Second)
			b.host.Up()
			b.join(a)
		},
		"a partition": func(w *world, a, b *box) {
			w.net.Cut(a.host, b.host)
			advance(30 * time.Second)
			w.net.Heal(a.host, b.host)
		},
	} {
		t.Run(name, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				const rate = 16 << 10
				a := w.longLog(rate)
				bs, whole := w.newcomers(a, 1, rate)
				advance(whole / 2)

				breaks(w, a, bs[0])
				took := w.within(whole/2+15*time.Second, "the join", func() bool { return haveAll(a, bs) })
				t.Logf("joined after another %v, at best %v", took, whole/2)
			})
		})
	}
}

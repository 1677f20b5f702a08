package mesh

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/overloadtest"
	"weft/internal/overload"
	"weft/peer"
)

// TestOverloadDelaysFailureDetection is not parallel, because all meshes in a process share its scheduling lag.
func TestOverloadDelaysFailureDetection(t *testing.T) {
	noRace(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.end()
		all := w.meshOf(32)
		a, b := all[0], all[1]

		overloadtest.Saturate(t)
		b.crash()
		// A healthy mesh of this size needs about 9 s.
		for range 40 {
			advance(time.Second)
			if a.sees(b) != Alive {
				t.Fatalf("an overloaded host gave up on a silent one too early\n%s", w.dump())
			}
		}
		w.within(2*time.Minute, "the failure is detected", func() bool {
			if h, _ := a.mesh.State().Host(b.id.ID()); h.RouterDown {
				t.Fatal("a host without power is reported as a dead router")
			}
			return a.sees(b) == Failed
		})

		b.host.Up()
		b.launch()
		w.within(5*time.Minute, "the mesh converges under overload", func() bool { return oneMesh(all...) })

		b.append("web")
		w.within(2*time.Minute, "an entry spreads", func() bool { return a.root() == b.root() })
		for _, x := range all {
			if n := x.mesh.Counters()["roll_calls"]; n > 0 {
				t.Errorf("%s has made %d roll calls while overloaded", x.name, n)
			}
		}
	})
}

func TestEvictionIgnoresOverload(t *testing.T) {
	noRace(t)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(t)
		defer w.end()
		var evictions atomic.Int32
		count := func(o *Options) { o.OnEvict = func() { evictions.Add(1) } }
		all := w.meshOf(16)
		all[1].kill()
		all[1].launch(count)
		w.within(time.Minute, "one mesh", func() bool { return oneMesh(all...) })
		overloadtest.Saturate(t)
		// Wait until every host pauses between its liveness updates.
		advance(10 * time.Second)

		members, stolen := all[:15], all[15:]
		all[0].replace(stolen[0])
		if !seeAll(all[:1], stolen, Evicted) {
			t.Error("the evicting host still counts the evicted one as a member")
		}
		w.within(time.Second, "all hosts have evicted it", func() bool { return seeAll(members, stolen, Evicted) })
		if evictions.Load() != 1 {
			t.Errorf("OnEvict was called %d times, want once", evictions.Load())
		}
	})
}

// A lost entry may withdraw a name that an access rule admits.
func TestUrgentAntiEntropyIgnoresOverload(t *testing.T) {
	overloadtest.Saturate(t)
	for _, urgent := range []bool{false, true} {
		s := &shared{opts: Options{Urgent: func() bool { return urgent }}}
		x := syncer{shared: s, members: &members{shared: s, hosts: map[peer.ID]*host{{1}: nil}}}
		if d := x.overloadDelay(overload.AntiEntropy); (d == 0) != urgent {
			t.Errorf("urgent %v: the delay is %v", urgent, d)
		}
	}
}

package mesh

import (
	"fmt"
	"slices"
	"testing"
	"time"
)

// meshOf returns n hosts that have formed one mesh.
func (w *world) meshOf(n int) []*box {
	all := []*box{w.box("host1")}
	all[0].found()
	for i := 2; i <= n; i++ {
		b := w.box(fmt.Sprint("host", i))
		b.join(all[0])
		all = append(all, b)
	}
	w.within(2*time.Minute, "one mesh", func() bool { return oneMesh(all...) })
	return all
}

// An autoscaler removes most hosts at once.
//
//weft:stage long-simulations
func TestMassFailure(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		all := w.meshOf(52)
		survivors, workers := all[:2], all[2:]

		for _, b := range workers {
			b.crash()
		}
		detected := func() bool {
			if survivors[0].sees(survivors[1]) != Alive || survivors[1].sees(survivors[0]) != Alive {
				t.Fatalf("a survivor counts as failed\n%s", w.dump())
			}
			return seeAll(survivors, workers, Failed)
		}
		t.Log(w.within(30*time.Second, "all failures are detected", detected))

		// Gossip takes over from the roll call.
		for range 200 {
			advance(time.Second)
			if !detected() {
				t.Fatalf("a failed host counts as alive again\n%s", w.dump())
			}
		}
		for _, b := range survivors {
			b.mesh.mu.Lock()
			if b.mesh.liveness.massFailure.running {
				t.Errorf("%s still pings all hosts", b.name)
			}
			b.mesh.mu.Unlock()
		}
	})
}

// seeAll reports whether each observer sees each of the hosts in the given state.
func seeAll(observers, hosts []*box, want Liveness) bool {
	return !slices.ContainsFunc(observers, func(o *box) bool {
		return slices.ContainsFunc(hosts, func(b *box) bool { return o.sees(b) != want })
	})
}

// A partition looks like a mass failure from its smaller side, until it heals.
//
//weft:stage long-simulations
func TestRollCallAfterPartition(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		all := w.meshOf(24)
		few, many := all[:2], all[2:]

		w.cut(few, many)
		w.within(30*time.Second, "both sides see the partition", func() bool {
			if !seeAll(few, few, Alive) || !seeAll(many, many, Alive) {
				t.Fatalf("a reachable host counts as failed\n%s", w.dump())
			}
			return seeAll(few, many, Failed) && seeAll(many, few, Failed)
		})

		w.heal(few, many)
		w.within(time.Minute, "one mesh again", func() bool { return oneMesh(all...) })
	})
}

// A single failure must not make every host ping every other. Only a host whose own probe has just failed does.
func TestFewRollCallsAfterOneFailure(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		all := w.meshOf(16)
		// Wait, because probes fail while a mesh forms.
		advance(30 * time.Second)

		all[0].crash()
		w.within(30*time.Second, "the failure is detected", func() bool { return seeAll(all[1:], all[:1], Failed) })
		advance(30 * time.Second)
		rollCalls := 0
		for _, b := range all[1:] {
			rollCalls += int(b.mesh.Counters()["roll_calls"])
		}
		if rollCalls >= len(all)/2 || !oneMesh(all[1:]...) {
			t.Errorf("got %d roll calls, want fewer than half of the hosts, and one mesh\n%s", rollCalls, w.dump())
		}
	})
}

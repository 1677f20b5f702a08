package mesh

import (
	"testing"
	"time"
)

func TestRouterDown(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })
		down := func(observer *box) bool {
			h, _ := observer.mesh.State().Host(b.id.ID())
			return h.RouterDown
		}

		b.kill()
		advance(25 * time.Second)
		if down(a) || down(c) {
			t.Error("a router is reported down too early")
		}
		w.within(20*time.Second, "reported", func() bool { return down(a) && down(c) })
		for range 120 {
			advance(time.Second)
			if !down(a) || a.sees(b) != Alive {
				t.Fatalf("the state does not last\n%s", w.dump())
			}
		}

		b.launch()
		w.within(5*time.Second, "cleared", func() bool { return oneMesh(a, b, c) && !down(a) && !down(c) })

		b.crash()
		for range 60 {
			advance(time.Second)
			if down(a) {
				t.Fatal("a host without power is reported as a dead router")
			}
		}
	})
}

// The router hides an unseen host whose tunnel has been silent for 5 s, and resets the connections to its replicas.
func TestRestartedRouterKeepsHearingHostWithoutRouter(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		all := []*box{a, b}
		// These hosts compete for the redials.
		for _, name := range []string{"host3", "host4", "host5", "host6"} {
			x := w.box(name)
			x.join(a)
			all = append(all, x)
		}
		w.within(10*time.Second, "one mesh", func() bool { return oneMesh(all...) })
		advance(10 * time.Second)

		for _, x := range all[2:] {
			x.crash()
		}
		port := a.mesh.liveness.gossip.addrOf(b.id.ID())
		b.kill()
		a.kill()
		closed, err := b.host.ListenPacket(t.Context(), port)
		if err != nil {
			t.Fatal(err)
		}
		defer closed.Close()
		// This stands in for the kernel's "port unreachable", which simnet lacks.
		go func() {
			for buf := make([]byte, 1500); ; {
				_, from, err := closed.ReadFrom(buf)
				if err != nil {
					return
				}
				_, _ = closed.WriteTo([]byte{0}, from)
			}
		}()
		advance(time.Minute)

		a.launch()
		advance(5 * time.Second)
		for range 180 {
			advance(time.Second)
			if age, ok := a.LastReceive(b.id.ID()); !ok || age > 4*time.Second || a.sees(b) != Unseen {
				t.Fatalf("the tunnel was silent for %v, want traffic within 4s and the host unseen\n%s", age, w.dump())
			}
		}
	})
}

// A restarted router is absent from gossip for a dozen round trips, and longer if packets are lost.
func TestDistantRouterHasTimeToRejoin(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.setRTT(2 * time.Second)
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(time.Minute, "two hosts", func() bool { return oneMesh(a, b) })
		down := func() bool {
			h, _ := a.mesh.State().Host(b.id.ID())
			return h.RouterDown
		}

		b.kill()
		w.within(time.Minute, "lost by gossip", func() bool {
			a.mesh.mu.Lock()
			defer a.mesh.mu.Unlock()
			return len(a.mesh.members.gossipNodes) == 0
		})
		advance(35 * time.Second)
		if down() {
			t.Error("a distant router is reported down too early")
		}
		w.within(time.Minute, "reported", down)
	})
}

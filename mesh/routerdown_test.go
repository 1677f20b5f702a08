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
		time.Sleep(25 * time.Second)
		if down(a) || down(c) {
			t.Error("a router is reported down too early")
		}
		w.within(20*time.Second, "reported", func() bool { return down(a) && down(c) })
		for range 120 {
			if time.Sleep(time.Second); !down(a) || a.sees(b) != Alive {
				t.Fatalf("the verdict does not last\n%s", w.dump())
			}
		}

		b.launch()
		w.within(5*time.Second, "cleared", func() bool { return oneMesh(a, b, c) && !down(a) && !down(c) })

		b.crash()
		for range 60 {
			if time.Sleep(time.Second); down(a) {
				t.Fatal("a host without power is reported as a dead router")
			}
		}
	})
}

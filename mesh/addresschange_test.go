package mesh

import (
	"context"
	"fmt"
	"net/netip"
	"sync"
	"testing"
	"time"

	"weft/peer/wireguard"
)

// devices adds endpoints to the tunnels of a world. A packet arrives only if it is sent to the receiver's current
// address, and the receiver then learns the sender's address. Endpoints change according to wireguard.Path, as in the
// router.
type devices struct {
	w    *world
	mu   sync.Mutex // guards the field below; locked after the world's mu
	ends map[[2]*box]*deviceEnd
}

type deviceEnd struct {
	st   wireguard.PeerStatus
	path wireguard.Path
}

func withDevices(w *world) *devices {
	d := &devices{w: w, ends: make(map[[2]*box]*deviceEnd)}
	w.net.SetGate(func(src, dst netip.Addr) bool {
		if !w.gate(src, dst) {
			return false
		}
		if !src.Is6() || src == dst {
			return true
		}
		w.mu.Lock()
		defer w.mu.Unlock()
		return d.sendLocked(w.inside[src][0], w.inside[dst][0])
	})
	return d
}

func (d *devices) endLocked(from, to *box) *deviceEnd {
	e := d.ends[[2]*box{from, to}]
	if e == nil {
		e = &deviceEnd{}
		d.ends[[2]*box{from, to}] = e
	}
	return e
}

// sendLocked reports whether a packet arrives; world's mu is held.
func (d *devices) sendLocked(from, to *box) bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	there, back := d.endLocked(from, to), d.endLocked(to, from)
	there.st.TxBytes += 96 // about the smallest packet with a payload
	if there.st.Endpoint.Addr() != to.addr {
		return false
	}

	back.st.RxBytes++
	back.st.Endpoint = netip.AddrPortFrom(from.addr, DefaultPort)
	now := time.Now()
	there.st.LastHandshake, back.st.LastHandshake = now, now
	return true
}

// follow checks the tunnels every second, as the router does.
func (d *devices) follow(ctx context.Context, bs ...*box) {
	tick := time.NewTicker(time.Second)
	defer tick.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-tick.C:
		}

		for _, from := range bs {
			for _, to := range bs {
				if h, known := from.mesh.State().Host(to.id.ID()); known && from != to {
					d.look(from, to, h.Record.Endpoints)
				}
			}
		}
	}
}

func (d *devices) look(from, to *box, candidates []netip.AddrPort) {
	d.mu.Lock()
	e := d.endLocked(from, to)
	now := time.Now()
	e.path.Observe(now, e.st)
	step := e.path.Step(now)
	switch next := e.path.Next(candidates); {
	case step == wireguard.StepPing:
		e.path.RecordProbe(now)
	case step == wireguard.StepNextEndpoint && next.IsValid():
		e.st.Endpoint = next
	}
	d.mu.Unlock()

	if step == wireguard.StepPing {
		d.w.mu.Lock()
		defer d.w.mu.Unlock()
		_ = d.sendLocked(from, to) && d.sendLocked(to, from)
	}
}

// move changes the addresses of the hosts simultaneously.
func (d *devices) move(bs ...*box) {
	for i, b := range bs {
		b.host.RemoveAddr(b.addr)
		d.w.mu.Lock()
		b.addr = netip.AddrFrom4([4]byte{192, 168, 60, b.addr.As4()[3] + byte(i)})
		d.w.mu.Unlock()
		b.host.AddAddr(b.addr)
	}

	d.mu.Lock()
	for k, e := range d.ends {
		for _, b := range bs {
			if k[0] == b {
				e.path.MarkUnverified(time.Now())
			}
		}
	}
	d.mu.Unlock()

	for _, b := range bs {
		b.mesh.Refresh()
	}
}

// right reports whether all devices have the right endpoints.
func (d *devices) right(bs ...*box) bool {
	d.w.mu.Lock()
	defer d.w.mu.Unlock()
	d.mu.Lock()
	defer d.mu.Unlock()
	for _, from := range bs {
		for _, to := range bs {
			if from != to && d.endLocked(from, to).st.Endpoint.Addr() != to.addr {
				return false
			}
		}
	}
	return true
}

// Hosts whose addresses change simultaneously find each other again through a host that kept its address.
func TestSimultaneousAddressChanges(t *testing.T) {
	for _, movers := range []int{1, 2, 5} {
		t.Run(fmt.Sprint(movers), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				d := withDevices(w)
				bs := []*box{w.box("host1")}
				bs[0].found()
				for i := range 5 {
					bs = append(bs, w.box(fmt.Sprintf("host%d", i+2)))
					bs[i+1].join(bs[0])
				}
				go d.follow(t.Context(), bs...)
				w.within(20*time.Second, "six hosts", func() bool { return oneMesh(bs...) && d.right(bs...) })
				advance(time.Minute)

				d.move(bs[:movers]...)
				took := w.within(40*time.Second, "tunnels between all", func() bool { return d.right(bs...) })
				w.within(40*time.Second-took, "one mesh", func() bool { return oneMesh(bs...) })
				t.Logf("after %v", took)
			})
		})
	}
}

// If the addresses of all hosts change, they find each other through a target that is a DNS name.
func TestAllAddressesChangeSimultaneously(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		d := withDevices(w)
		a, b := w.box("host1"), w.box("host2")
		dns := &movingName{SocketFactory: b.host, at: a.addr}
		a.found()
		b.launch(func(o *Options) { o.Network, o.Targets = dns, []string{"weft.example"} })
		go d.follow(t.Context(), a, b)
		w.within(20*time.Second, "two hosts", func() bool { return oneMesh(a, b) && d.right(a, b) })
		advance(time.Minute)

		d.move(a, b)
		dns.mu.Lock()
		dns.at = a.addr
		dns.mu.Unlock()
		took := w.within(40*time.Second, "one mesh", func() bool { return oneMesh(a, b) && d.right(a, b) })
		t.Logf("after %v", took)
	})
}

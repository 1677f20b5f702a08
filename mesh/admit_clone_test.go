package mesh

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"testing"
	"time"
)

// A host that has lost its disk rejoins promptly, however many clone checks other hosts trigger.
//
//weft:stage long-simulations
func TestCloneChecksCannotBeStarved(t *testing.T) {
	for _, with := range []int{8} {
		t.Run(fmt.Sprint(with), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				w.log = slog.New(slog.DiscardHandler)
				bs := w.meet(2)
				a, b := bs[0], bs[1]
				w.within(10*time.Second, "one mesh", func() bool { return oneMesh(bs...) })

				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				at := netip.AddrPortFrom(b.addr, 444)
				if with > 0 {
					// Each rogue has its own address.
					for i := range with {
						r := w.box(fmt.Sprint("rogue", i))
						id := newIdentity(t)
						a.addRecord(id, 1, at)
						go func() {
							d := newDisk()
							for ctx.Err() == nil {
								m, err := New(Options{
									Identity:  id,
									Secret:    w.secret,
									Store:     d,
									Tunnel:    r,
									Network:   r.host,
									Endpoints: func() []netip.AddrPort { return []netip.AddrPort{at} },
									Log:       w.log,
								})
								if err != nil {
									return
								}
								if m.writer.openEpoch() != nil {
									return
								}
								go func() {
									if l, err := m.sessions.openLink(ctx, purposeJoin, a.id.ID(), netip.AddrPortFrom(a.addr, DefaultPort)); err == nil {
										l.close()
									}
								}()
								time.Sleep(100 * time.Millisecond)
							}
						}()
					}
					advance(10 * time.Second)
				}

				var all []time.Duration
				for range 2 {
					b.crash()
					advance(30 * time.Second)
					b.host.Up()
					w.joinsOnly = true
					// The host is reinstalled with the same identity.
					b.disk = newDisk()
					w.mu.Lock()
					clear(b.peers)
					w.mu.Unlock()
					b.join(a)
					took := time.Duration(0)
					for ; took < time.Minute && !oneMesh(a, b); took += time.Second {
						advance(time.Second)
					}
					all = append(all, took)
				}

				t.Logf("back after %v", all)
				if slices.Max(all) > 20*time.Second {
					t.Errorf("the host was back after %v of virtual time, want at most 20s each", all)
				}
			})
		})
	}
}

// A host that was refused as a clone stops reporting that once a member accepts it, even if the member dials.
func TestInboundJoinEndsCloneRefusal(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(2)
		a, original := bs[0], bs[1]
		advance(time.Second)

		clone := w.boxAs("clone", original.id, w.secret)
		clone.host.RemoveAddr(clone.control())
		original.host.AddAddr(original.control())
		clone.disk = original.disk.copy()
		clone.launch(func(o *Options) { o.Discovery, o.Targets = false, []string{a.target()} })
		w.within(2*time.Second, "the refusal", func() bool { return clone.mesh.State().CloneWarning != "" })
		// Without a target, the clone never dials again.
		if err := clone.mesh.RemoveTargets([]string{a.target()}); err != nil {
			t.Fatal(err)
		}

		original.kill()
		original.host.RemoveAddr(original.control())
		clone.host.AddAddr(clone.control())
		if err := a.mesh.AddTargets([]string{clone.target()}, false); err != nil {
			t.Fatal(err)
		}
		w.within(time.Minute, "the join", func() bool { return a.mesh.Targets()[0].State == TargetEstablished })

		if text := clone.mesh.State().CloneWarning; text != "" {
			t.Errorf("the only instance is still reported as a clone: %s", text)
		}
	})
}

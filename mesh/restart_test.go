package mesh

import (
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"weft/dev/simnet"
	"weft/mesh/oplog"
	"weft/mesh/secret"
)

// A clone of a machine, with or without its state, is refused by every host that it dials. The
// original is not affected.
func TestCloneRefused(t *testing.T) {
	for _, via := range []string{"the original", "another host", "a remembered host"} {
		t.Run(via, func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a, b := w.box("host1"), w.box("host2")
				a.found()
				b.join(a)
				w.within(2*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
				a.append("web")
				// Let the data from peers reach the disk.
				advance(time.Second)

				clone := w.boxAs("clone", b.id, w.secret)
				// The clone's tunnels do not work yet.
				clone.host.RemoveAddr(clone.control())
				b.host.AddAddr(b.control())
				clone.disk = b.disk.copy()
				clone.device = true
				target := a
				if via == "the original" {
					target = b
				}

				texts := []string{}
				if via == "a remembered host" {
					clone.join()
					w.within(2*time.Second, "refused", func() bool { return len(clone.mesh.State().Notices) > 0 })
				} else {
					clone.join(target)
					took := w.within(2*time.Second, "refused", func() bool { return clone.mesh.Targets()[0].Reason == Clone })
					t.Logf("refused after %v", took)
					texts = append(texts, clone.mesh.Targets()[0].Err)
				}
				texts = append(texts, strings.Join(noticeTexts(clone.mesh.State()), "\n"), strings.Join(noticeTexts(target.mesh.State()), "\n"))
				for _, text := range texts {
					if !strings.Contains(text, b.id.ID().String()) || !strings.Contains(text, "weft reset --force") {
						t.Errorf("the message %q lacks the peer ID or weft reset --force", text)
					}
				}
				if clone.mesh.State().CloneWarning == "" {
					t.Error("the clone does not know that it is a clone")
				}

				// A host that dials the clone refuses it, and is not itself reported as a clone.
				if err := a.mesh.AddTargets([]string{clone.target()}, false); err != nil {
					t.Fatal(err)
				}
				advance(20 * time.Second)
				for _, healthy := range []*box{a, b} {
					if text := healthy.mesh.State().CloneWarning; text != "" {
						t.Errorf("a healthy host is reported as a clone: %s", text)
					}
				}
				if h, _ := a.mesh.State().Host(b.id.ID()); h.Liveness != Alive || h.Record.BootNonce != b.mesh.bootNonce || len(b.names(a)) != 1 {
					t.Errorf("the original is affected: %v\n%s", h, w.dump())
				}
			})
		})
	}
}

// After kill -9 and an immediate relaunch, a host counts as restarted rather than cloned, and rejoins without
// delay.
func TestImmediateRestartIsNotAClone(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })
		b.append("web")
		b.fullState = func() []oplog.Draft { return []oplog.Draft{{Kind: oplog.KindName, Payload: []byte("web")}} }

		for range 3 {
			b.kill()
			// The host needs no targets, because it remembers its peers.
			b.launch()
			took := w.within(time.Second, "back", func() bool { return oneMesh(a, b, c) })
			t.Logf("back after %v", took)
			if n := a.names(b); len(n) != 1 {
				t.Errorf("names of host2: %q", n)
			}
			if n := append(noticeTexts(a.mesh.State()), noticeTexts(b.mesh.State())...); len(n) > 0 {
				t.Errorf("notices = %q, want none", n)
			}
		}

		// Gossip declares the previous instances dead, but the host's liveness does not flap.
		for range 200 {
			advance(100 * time.Millisecond)
			if a.sees(b) != Alive || c.sees(b) != Alive {
				t.Fatalf("the liveness flaps\n%s", w.dump())
			}
		}
	})
}

func TestAllHostsRestartSimultaneously(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

		for _, x := range w.boxes {
			x.crash()
		}
		for _, x := range w.boxes {
			x.host.Up()
			x.launch()
		}
		took := w.within(5*time.Second, "three hosts again", func() bool { return oneMesh(a, b, c) })
		t.Logf("after %v", took)
		if a.mesh.State().Genesis.Creator != a.id.ID() || c.mesh.State().Genesis.Creator != a.id.ID() {
			t.Error("the founding is forgotten")
		}
	})
}

// The mesh forms again after all hosts stop simultaneously, although each has recorded that all the others
// stopped.
func TestAllHostsStopSimultaneously(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		gone := w.box("host4")
		gone.join(bs[0])
		w.within(5*time.Second, "four hosts", func() bool { return oneMesh(append(bs, gone)...) })
		w.depart(gone, false, bs...)

		var wg sync.WaitGroup
		for _, b := range bs {
			wg.Go(b.stop)
		}
		wg.Wait()
		for _, b := range bs {
			b.launch()
		}
		w.within(5*time.Second, "three hosts again", func() bool { return oneMesh(bs...) })

		// A departed host does not return, so it is not dialled.
		for _, b := range bs {
			b.mesh.mu.Lock()
			if h := b.mesh.members.hosts[gone.id.ID()]; h != nil && b.mesh.dialler.shouldDialLocked(gone.id.ID(), h) {
				t.Errorf("%s dials a departed host", b.name)
			}
			b.mesh.mu.Unlock()
		}
	})
}

// A host's address changes while its peer is stopped, so the restarted peer cannot find it at the old address.
func TestAddressChangeWhilePeerIsStopped(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		dials := countDials(a.host)
		a.found(func(o *Options) { o.Network = dials })
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		b.stop()
		advance(10 * time.Second)
		a.host.RemoveAddr(a.addr)
		a.addr = netip.MustParseAddr("192.168.48.99")
		a.host.AddAddr(a.addr)
		a.mesh.Refresh()
		before := dials.of(b.addr)
		advance(time.Hour)
		if n := dials.of(b.addr) - before; n < 55 || n > 61 {
			t.Errorf("a stopped host was dialled %d times in an hour", n)
		}

		b.launch()
		w.within(backoffMax+2*redialTick, "two hosts again", func() bool { return oneMesh(a, b) })
	})
}

func TestCrashAndStop(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

		b.crash()
		took := w.within(16*time.Second, "failed", func() bool { return a.sees(b) == Failed && c.sees(b) == Failed })
		t.Logf("crash known after %v", took)
		if took < tunnelGrace {
			t.Errorf("failed after %v, within the grace period", took)
		}

		a.append("while away")
		b.host.Up()
		b.launch()
		took = w.within(2*time.Second, "alive again", func() bool { return oneMesh(a, b, c) })
		t.Logf("back after %v", took)
		if len(b.names(a)) != 1 {
			t.Error("missed what was written while it was away")
		}

		c.stop()
		took = w.within(500*time.Millisecond, "left", func() bool { return a.sees(c) == Stopped && b.sees(c) == Stopped })
		t.Logf("stop known after %v", took)
		advance(time.Minute)
		if a.sees(c) != Stopped || b.sees(c) != Stopped {
			t.Errorf("the host does not remain Stopped\n%s", w.dump())
		}

		c.launch()
		took = w.within(2*time.Second, "alive again", func() bool { return oneMesh(a, b, c) })
		t.Logf("back after %v", took)
	})
}

// A host whose router has died counts as alive while its tunnel carries traffic.
func TestTunnelTrafficKeepsHostAlive(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })

		// The kernel still refuses connections through the tunnel.
		b.kill()
		for range 600 {
			advance(100 * time.Millisecond)
			if a.sees(b) != Alive {
				t.Fatalf("host2 is %v, want alive while its tunnel responds", a.sees(b))
			}
		}

		b.host.Crash()
		w.within(16*time.Second, "failed", func() bool { return a.sees(b) == Failed })
	})
}

func TestPartitionHeals(t *testing.T) {
	for _, long := range []time.Duration{20 * time.Second, time.Minute} {
		t.Run(long.String(), func(t *testing.T) {
			bubble(t, func(t *testing.T, w *world) {
				a, b, c, d := w.box("host1"), w.box("host2"), w.box("host3"), w.box("host4")
				a.found()
				b.join(a)
				c.join(b)
				d.join(b)
				w.within(10*time.Second, "four hosts", func() bool { return oneMesh(a, b, c, d) })
				partition(t, w, long, []*box{a, b}, []*box{c, d})
			})
		})
	}

	t.Run("for 15 minutes", func(t *testing.T) {
		bubble(t, func(t *testing.T, w *world) {
			a, b := w.box("host1"), w.box("host2")
			a.found()
			b.join(a)
			w.within(10*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
			b.mesh.RemoveTargets([]string{a.target()})
			partition(t, w, 15*time.Minute, []*box{a}, []*box{b})
		})
	})
}

func partition(t *testing.T, w *world, long time.Duration, left, right []*box) {
	t.Helper()
	a, z := left[0], right[0]
	w.cut(left, right)
	advance(long)
	if a.sees(z) != Failed || z.sees(a) != Failed {
		t.Errorf("the partition is not seen\n%s", w.dump())
	}

	a.append("left")
	z.append("right")
	w.heal(left, right)
	took := w.within(healWithin, "healed", func() bool { return oneMesh(append(left, right...)...) })
	t.Logf("healed after %v", took)
	for _, b := range w.boxes {
		if len(b.names(a)) != 1 || len(b.names(z)) != 1 {
			t.Errorf("names are missing\n%s", w.dump())
		}
	}
}

// Two members do not have each other as targets, and the address of one changes, first while it is running and
// then while it is down.
func TestAddressChanges(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

		moved := netip.MustParseAddr("192.168.48.99")
		b.host.RemoveAddr(b.addr)
		b.host.AddAddr(moved)
		b.addr = moved
		b.mesh.Refresh()
		w.within(time.Second, "the new endpoint everywhere", func() bool {
			for _, x := range []*box{a, c} {
				h, _ := x.mesh.State().Host(b.id.ID())
				if len(h.Record.Endpoints) != 1 || h.Record.Endpoints[0].Addr() != moved || h.Record.Serial != 2 {
					return false
				}
			}
			return oneMesh(a, b, c)
		})

		b.crash()
		b.host.Up()
		b.host.RemoveAddr(moved)
		b.addr = netip.MustParseAddr("192.168.48.98")
		b.host.AddAddr(b.addr)
		b.launch()
		took := w.within(2*probeTimeout, "back from elsewhere", func() bool { return oneMesh(a, b, c) })
		t.Logf("back after %v", took)
	})
}

// A host that has lost its disk but not its identity recovers its oplog.
func TestRecoversHigherEpoch(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("a grant")}, oplog.Draft{Kind: oplog.KindName, Payload: []byte("a name")}, oplog.Draft{Kind: oplog.Kind(77), Payload: []byte("of a later release")}); err != nil {
			t.Fatal(err)
		}
		for range 3 {
			b.kill()
			b.launch()
			w.within(2*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		}

		b.crash()
		b.host.Up()
		b.disk = newDisk()
		b.fullState = func() []oplog.Draft {
			return []oplog.Draft{{Kind: oplog.KindName, Payload: []byte("a new name")}}
		}
		b.join(a)
		w.within(10*time.Second, "two hosts again", func() bool { return oneMesh(a, b) })
		w.within(5*time.Second, "recovery", func() bool {
			var kinds []oplog.Kind
			for _, e := range a.mesh.State().Logs[b.id.ID()] {
				kinds = append(kinds, e.Kind)
			}
			return slices.Equal(kinds,
				[]oplog.Kind{oplog.KindEpochHeader, oplog.KindHost, oplog.KindIPAM, oplog.Kind(77), oplog.KindName}) &&
				slices.Equal(a.names(b), []string{"a new name"}) && oneMesh(a, b)
		})
		if h, _ := a.mesh.State().Host(b.id.ID()); h.Record.Epoch != b.mesh.logs.own.Epoch() {
			t.Error("the host's new record was not accepted")
		}
	})
}

// A host loses its disk and is then restarted more often than before, so its epoch is higher than the one that its
// peers hold. It recovers its oplog anyway.
func TestRecoversLowerEpoch(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b := w.box("host1"), w.box("host2")
		a.found()
		b.join(a)
		w.within(5*time.Second, "two hosts", func() bool { return oneMesh(a, b) })
		if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte("a grant")}, oplog.Draft{Kind: oplog.KindName, Payload: []byte("a name")}); err != nil {
			t.Fatal(err)
		}
		w.within(time.Second, "both have it", func() bool { return oneMesh(a, b) })

		b.crash()
		b.host.Up()
		w.cut([]*box{a}, []*box{b})
		b.disk = newDisk()
		b.fullState = func() []oplog.Draft { return nil }
		for range 4 {
			b.join(a)
			advance(time.Second)
			b.kill()
		}

		b.join(a)
		w.heal([]*box{a}, []*box{b})
		had := func(x *box) bool {
			return slices.ContainsFunc(x.mesh.State().Logs[b.id.ID()], func(e oplog.Entry) bool {
				return e.Kind == oplog.KindIPAM
			})
		}
		w.within(15*time.Second, "recovery", func() bool { return had(a) && had(b) && oneMesh(a, b) })
		if n := append(a.names(b), b.names(b)...); len(n) > 0 {
			t.Errorf("names %q come back", n)
		}
	})
}

// A virtual machine is restored from a memory snapshot, so weft does not restart. Only its peers have the entries
// that it wrote after the snapshot.
func TestRecoveryAfterMemorySnapshotRestore(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		bs := w.meet(3)
		a, b := bs[0], bs[1]
		w.within(10*time.Second, "three hosts", func() bool { return oneMesh(bs...) })
		has := func(x *box, what string) bool {
			return slices.ContainsFunc(x.mesh.State().Logs[b.id.ID()], func(e oplog.Entry) bool { return string(e.Payload) == what })
		}

		for _, forked := range []bool{false, true} {
			was := fmt.Sprint("granted before, forked: ", forked)
			b.mesh.mu.Lock()
			log := b.mesh.logs.replica.Log(b.id.ID())
			lost, err := oplog.SignEntry(b.id, w.secret.MeshID(), oplog.Entry{Epoch: log[0].Epoch, Seq: uint64(len(log) + 1), Kind: oplog.KindIPAM, Payload: []byte(was)})
			b.mesh.mu.Unlock()
			if err != nil {
				t.Fatal(err)
			}

			mended := fmt.Sprint("granted since, forked: ", forked)
			// For a fork, the host must write before it learns of the lost entry.
			if forked {
				w.cut(bs[:1], bs[1:])
			}
			a.mesh.gossip.enqueueDatagram(b.control(), oplog.AppendEntries([]byte{gossipMagic, gossipRelay}, lost))
			if forked {
				if _, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte(mended)}); err != nil {
					t.Fatal(err)
				}
				w.heal(bs[:1], bs[1:])
			} else {
				w.within(10*time.Second, "recovery", func() bool { return has(b, was) })
				es, err := b.mesh.Append(oplog.Draft{Kind: oplog.KindIPAM, Payload: []byte(mended)})
				if err != nil || es[0].Epoch == lost.Epoch {
					t.Fatalf("the host continues to write in its old epoch: %v", err)
				}
			}

			w.within(20*time.Second, "all entries on all hosts", func() bool {
				for _, x := range bs {
					if !has(x, was) || !has(x, mended) {
						return false
					}
				}
				return oneMesh(bs...)
			})
			if ns := strings.Join(noticeTexts(b.mesh.State()), "\n"); !strings.Contains(ns, "restored from a") {
				t.Errorf("notices = %q, want one about the restored snapshot", ns)
			}
			ns := strings.Join(noticeTexts(a.mesh.State()), "\n")
			if named := strings.Contains(ns, "while running, restart weft there"); named != forked || (!forked && len(a.mesh.Rejections()) > 0) {
				t.Errorf("forked %v: the peer's notices are %q, rejections %v", forked, ns, a.mesh.Rejections())
			}
		}
	})
}

// Once a host learns that its peers have more of its oplog, it writes nothing until its next epoch, because the
// sequence numbers are already in use.
func TestAppendWaitsForRecovery(t *testing.T) {
	m := quietMesh(t, secret.New())
	es, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("one")})
	if err != nil {
		t.Fatal(err)
	}
	var lost []oplog.Entry
	for i := range uint64(2) {
		e, err := oplog.SignEntry(m.opts.Identity, m.meshID, oplog.Entry{Epoch: es[0].Epoch, Seq: es[0].Seq + 1 + i, Kind: oplog.KindIPAM, Payload: fmt.Appendf(nil, "grant %d", i)})
		if err != nil {
			t.Fatal(err)
		}
		lost = append(lost, e)
	}

	// The first of these entries arrives after a gap.
	for _, e := range []oplog.Entry{lost[1], lost[0], lost[0]} {
		if _, err := m.logs.merge([]oplog.Entry{e}, gossipFrom(newIdentity(t).ID())); err != nil {
			t.Fatal(err)
		}
	}

	more, err := m.Append(oplog.Draft{Kind: oplog.KindName, Payload: []byte("two")})
	if err != nil || more[0].Epoch <= es[0].Epoch {
		t.Fatalf("Append = %v, %v; want an entry in a later epoch", more, err)
	}
	var said []string
	for _, e := range m.State().Logs[m.id] {
		if e.Kind > oplog.KindHost {
			said = append(said, string(e.Payload))
		}
	}
	slices.Sort(said)
	if want := []string{"grant 0", "grant 1", "one", "two"}; !slices.Equal(said, want) {
		t.Errorf("the oplog contains %q, want %q", said, want)
	}
}

// On a lossy network, all entries still reach all hosts, and no host counts as failed.
func TestReplicationUnderPacketLoss(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		w.net.SetDefault(simnet.Link{Delay: 5 * time.Millisecond, Jitter: 10 * time.Millisecond, Loss: 0.2})
		var bs []*box
		for i := range 5 {
			bs = append(bs, w.box(fmt.Sprintf("host%d", i+1)))
			if i == 0 {
				bs[0].found()
			} else {
				bs[i].join(bs[i-1])
			}
		}
		w.within(20*time.Second, "five hosts", func() bool { return oneMesh(bs...) })

		var worst time.Duration
		for i := range 10 {
			x := bs[i%len(bs)]
			x.append(fmt.Sprint("name", i))
			worst = max(worst, w.within(15*time.Second, "equal logs", func() bool { return oneMesh(bs...) }))
		}
		t.Logf("everywhere after %v at worst", worst)

		for range 300 {
			advance(100 * time.Millisecond)
			if !oneMesh(bs...) {
				t.Fatalf("a live host was marked failed\n%s", w.dump())
			}
		}
	})
}

// With discovery disabled, a host dials only its targets.
func TestNoDiscovery(t *testing.T) {
	bubble(t, func(t *testing.T, w *world) {
		a, b, c := w.box("host1"), w.box("host2"), w.box("host3")
		a.found()
		b.join(a)
		c.join(a)
		w.within(5*time.Second, "three hosts", func() bool { return oneMesh(a, b, c) })

		b.crash()
		a.crash()
		b.host.Up()
		b.launch(func(o *Options) { o.Discovery = false })
		// In this time, host3 dials the restarted host, or sends it a root hash.
		advance(30 * time.Second)
		if b.mesh.Counters()["redial_failed"] != 0 || b.sees(c) != Alive {
			t.Errorf("the host dials peers that are not targets\n%s", w.dump())
		}
	})
}

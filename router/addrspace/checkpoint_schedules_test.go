package addrspace

import (
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/simnet"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/mesh/oplog"
	"weft/peer"
)

func (b *node) sees(x *node) mesh.Liveness {
	h, _ := b.mesh.State().Host(x.id.ID())
	return h.Liveness
}

// The server is upgraded first, and the workers scale to zero overnight. Their image still has 0.10.0. The
// mesh has used a twelfth of its room for removals, and shows no notice.
//
//weft:stage ipam
func TestOldImageJoinsAfterScaleToZero(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, nil)
		h.previous = true
		server := h.oldFirstHost(100_000, 4200)
		worker := h.working(time.Minute)

		h.relaunch(server, false)
		if n := h.limitNotice(server); n.Code != "" || !h.isRemovedAutomatically(worker) {
			t.Fatalf("notice %v: %s", n, h.stats(server))
		}

		time.Sleep(time.Minute)
		if next := h.add(time.Minute); next.work() != nil || server.hasCheckpoint() {
			t.Errorf("the next worker cannot join: %+v", next.mesh.Targets())
		}
	})
}

// A removed server is upgraded while it is cut off, and forces out the hosts that it remembers. Then it meets the mesh,
// in which only one host is upgraded.
//
//weft:stage ipam
func TestStaleHostTakesNoStepForTheMesh(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, nil)
		h.previous = true
		first := h.oldFirstHost(100_000, 4200)
		second, stale := h.working(0), h.working(0)
		h.within(time.Hour, func() bool { return len(first.view().Ledger.Voters()) == 3 })

		h.off(stale)
		time.Sleep(2 * deadAfter)
		if _, err := first.RemovePeer(t.Context(), stale.name, false); err != nil {
			t.Fatal(api.Describe(err))
		}
		for range 5 {
			h.isRemovedAutomatically(h.working(time.Minute))
		}
		h.age()
		later := h.working(0)
		h.relaunch(first, false)
		at := first.view().Ledger.Instance()

		h.net.SetGate(func(src, dst netip.Addr) bool { return !stale.has(src) && !stale.has(dst) })
		h.relaunch(stale, false)
		stale.ConfirmAlone()
		for _, b := range []*node{first, second} {
			if _, err := stale.RemovePeer(t.Context(), b.name, true); err != nil {
				t.Fatal(api.Describe(err))
			}
		}
		time.Sleep(time.Minute)

		h.net.SetGate(nil)
		time.Sleep(5 * time.Minute)
		if now := first.view().Ledger.Instance(); now < at {
			t.Errorf("the mesh has gone back from instance %d to %d", at, now)
		}
		if first.sees(later) != mesh.Alive {
			t.Errorf("a member that nobody has removed is %v", first.sees(later))
		}
	})
}

// A host is stopped to be rolled back, just before the last one is upgraded. It is shut out until it is upgraded again,
// and keeps its space.
//
//weft:stage ipam
func TestRollbackJustBeforeCheckpoint(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
		h.previous = true
		server := h.working(0)
		back := h.working(24 * time.Hour)
		h.relaunch(back, false)
		had := back.view().Ledger.Usable()

		h.off(back)
		h.relaunch(server, false)
		if !h.within(2*time.Minute, server.hasCheckpoint) {
			t.Fatalf("no checkpoint: %s", h.stats(server))
		}

		h.relaunch(back, true)
		time.Sleep(time.Minute)
		if server.sees(back) == mesh.Alive {
			t.Error("the earlier release is not shut out")
		}

		h.relaunch(back, false)
		time.Sleep(time.Minute)
		if !slices.Equal(back.view().Ledger.Usable(), had) || server.sees(back) != mesh.Alive || back.work() != nil {
			t.Errorf("it had %v, and has %v", had, back.view().Ledger.Usable())
		}
		h.quiet()
	})
}

// A member with 0.10.0 is off. The step waits for it.
//
//weft:stage ipam
func TestAbsentOldMemberHoldsUpCheckpoint(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
		h.previous = true
		server := h.working(0)
		away := h.working(24 * time.Hour)
		h.off(away)

		h.relaunch(server, false)
		time.Sleep(10 * time.Minute)
		h.relaunch(away, true)
		if server.hasCheckpoint() || away.work() != nil {
			t.Errorf("the member is shut out: %s", h.stats(server))
		}
	})
}

// The first voter removes a host by force of which only it has a record, and no host an oplog. The voters must still
// agree on checkpoints once that takeover is past the horizon.
//
//weft:stage ipam
func TestHalfJoinedHostPastHorizon(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := checkpointed(t, 1)
		h.working(0)
		h.working(0)
		h.within(time.Hour, func() bool { return len(h.live[0].view().Ledger.Voters()) == 3 })
		server := h.joinAtFirstVoter()
		half := h.add(0, func(b *node) {
			h.net.SetLink(b.host, server.host, simnet.Link{Delay: 50 * time.Millisecond})
			go func() {
				for !server.knows(b) {
					time.Sleep(5 * time.Millisecond)
				}
				b.host.Crash()
			}()
		})
		h.vanish(half)

		if _, err := server.RemovePeer(t.Context(), half.name, true); err != nil || h.knownBy(half) > 1 {
			t.Fatalf("known by %d hosts: %s", h.knownBy(half), api.Describe(err))
		}

		h.age()
		time.Sleep(compactInterval)
		for range 3 {
			h.isRemovedAutomatically(h.working(time.Minute))
		}
		h.age()
	})
}

// The first voter loses power, and a host of each release joins, while the first checkpoint is being decided.
//
//weft:stage ipam
func TestFirstCheckpointIsInterrupted(t *testing.T) {
	testenv.Long(t)
	for delay := time.Duration(0); delay < 400*time.Millisecond; delay += 50 * time.Millisecond {
		t.Run(delay.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
				h.previous = true
				h.permanent(3)
				last := h.working(time.Hour)
				h.previous = false
				for _, b := range slices.Clone(h.live[:3]) {
					h.relaunch(b, false)
				}

				leader := h.firstVoter()
				instance := leader.view().Ledger.Instance()
				crashed := make(chan struct{})
				go func() {
					for !slices.ContainsFunc(leader.view().Folded.Facts, func(f ipam.Fact) bool { return f.Vote.Instance == instance }) {
						time.Sleep(5 * time.Millisecond)
					}
					time.Sleep(delay)
					leader.host.Crash()
					close(crashed)
				}()

				h.off(last)
				last.previous = false
				h.start(last, false)
				<-crashed
				h.off(leader)
				old := h.add(time.Hour, func(b *node) { b.previous = true })
				young := h.working(time.Hour)
				joined := old.work() == nil
				h.start(leader, false)
				time.Sleep(2 * time.Minute)
				h.check()
				t.Logf("the earlier release joined: %v; checkpoint: %v", joined, young.hasCheckpoint())

				h.relaunch(old, false)
				time.Sleep(5 * time.Minute)
				h.quiet()
				if !young.hasCheckpoint() {
					t.Errorf("no checkpoint: %s", h.stats(young))
				}
			})
		})
	}
}

// Only one voter knows a half-joined host with 0.10.0. If that voter waited for it, the voters would agree on no base.
func TestCheckpointWaitsOnlyForJoinedHosts(t *testing.T) {
	half, fresh, absent := peer.ID{1}, peer.ID{2}, peer.ID{3}
	b := &ringView{State: &mesh.State{
		Hosts: []mesh.Host{{ID: half, Liveness: mesh.Failed}, {ID: fresh, Liveness: mesh.Alive}, {ID: absent, Liveness: mesh.Failed}},
		Logs:  map[peer.ID][]oplog.Entry{absent: {{}}},
	}}
	want := []ipam.HostID{ipam.HostID(fresh), ipam.HostID(absent)}
	if got := b.membersWithout(mesh.FeatureCheckpoint); !slices.Equal(got, want) {
		t.Errorf("it waits for %v, want %v", got, want)
	}
}

// joinAtFirstVoter makes the first voter the target of the hosts that start from now on, and returns it.
func (h *cluster) joinAtFirstVoter() *node {
	server := h.firstVoter()
	i := slices.Index(h.live, server)
	h.live[0], h.live[i] = server, h.live[0]
	return server
}

// allowOnlyHellos lets a host reach only one server, and only outside the tunnel.
func (h *cluster) allowOnlyHellos(b, server *node) {
	h.net.SetGate(func(src, dst netip.Addr) bool {
		return b.has(src) == b.has(dst) || src == server.addr || dst == server.addr
	})
}

// A forgotten worker keeps saying hello to the first voter while its takeover passes the horizon. It holds up
// neither checkpoints nor removals.
//
//weft:stage ipam
func TestHellosPastHorizon(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, &checkpointPolicy{remember: 2})
		h.permanent(3)
		server := h.joinAtFirstVoter()
		worker := h.working(time.Minute)

		h.off(worker)
		h.age()
		time.Sleep(compactInterval)
		if h.knownBy(worker) > 0 {
			t.Fatal("the worker is not forgotten")
		}

		h.allowOnlyHellos(worker, server)
		worker.network = stalling{worker.host, func() bool { return server.knows(worker) }, new(int)}
		h.start(worker, false)
		h.live = h.live[:3]
		defer h.off(worker)
		for range 2 {
			h.isRemovedAutomatically(h.working(time.Minute))
		}
		h.age()
		if h.knownBy(worker) != 1 || server.view().removed[worker.owner()] {
			t.Fatalf("%d hosts know the worker, or its takeover is still listed: %s", h.knownBy(worker), h.stats(server))
		}

		if !h.isRemovedAutomatically(h.working(time.Minute)) {
			t.Errorf("removals have stopped: %q", server.notices())
		}
	})
}

// The last member is upgraded, says hello to the first voter, and loses power. Plain bases continue.
//
//weft:stage ipam
func TestCheckpointWaitsForOplogOfUpgrade(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
		h.previous = true
		h.permanent(3)
		worker := h.visitor()
		h.previous = false
		h.off(worker)
		for _, b := range slices.Clone(h.live) {
			h.relaunch(b, false)
		}

		server := h.joinAtFirstVoter()
		h.allowOnlyHellos(worker, server)
		h.net.SetLink(worker.host, server.host, simnet.Link{Delay: 50 * time.Millisecond})
		worker.previous = false
		h.start(worker, false)
		upgraded := func() bool {
			known, _ := server.mesh.State().Host(worker.id.ID())
			return known.Record.Has(mesh.FeatureCheckpoint)
		}
		for i := 0; i < 5000 && !upgraded(); i++ {
			time.Sleep(5 * time.Millisecond)
		}
		h.off(worker)

		h.age()
		if !upgraded() || server.hasCheckpoint() {
			t.Errorf("the hello has arrived: %v; checkpoint: %v", upgraded(), server.hasCheckpoint())
		}
	})
}

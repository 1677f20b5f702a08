package addrspace

import (
	"crypto/sha256"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/router/statefile"
)

func (b *node) hasCheckpoint() bool { return b.view().Ledger.HasCheckpoint() }

// relaunch restarts a host, with release 0.10.0 or with this one.
func (h *cluster) relaunch(b *node, previous bool) {
	i := slices.Index(h.live, b)
	if i >= 0 {
		h.off(b)
	}
	b.previous = previous
	h.start(b, false)
	if i >= 0 {
		h.live = slices.Insert(h.live[:len(h.live)-1], i, b)
	}
	time.Sleep(15 * time.Second)
}

// replace replaces the oldest host n times. With resets, every fourth is reset instead of removed.
func (h *cluster) replace(n int, resets bool) {
	h.t.Helper()
	for range n {
		if err := h.replaceOldest(resets && h.born%4 == 0); err != nil {
			h.t.Fatalf("%v: %s", err, h.stats(h.live[0]))
		}
		h.check()
	}
}

// lastingCluster is a mesh that this release creates. With wear, its first checkpoint is due earlier.
func lastingCluster(t *testing.T, wear *checkpointPolicy) *cluster {
	h := newCluster(t)
	h.lasting, h.wear = true, wear
	return h
}

// checkpointed creates a mesh of one host that has a checkpoint.
func checkpointed(t *testing.T, remember int) *cluster {
	h := lastingCluster(t, &checkpointPolicy{remember: remember})
	if first := h.working(0); !h.within(2*time.Minute, first.hasCheckpoint) {
		t.Fatalf("no checkpoint: %s", h.stats(first))
	}
	return h
}

// Every host is replaced again and again, the first included, and each of them votes. Nothing grows, and no host warns.
// WEFT_SIZE is the number of replacements.
//
//weft:stage ipam
func TestMeshOutlivesItsHosts(t *testing.T) {
	testenv.Long(t)
	for _, tc := range []struct {
		name         string
		hosts        int
		resets       bool
		wear         *checkpointPolicy
		replacements int
	}{
		{"ten servers", 10, false, nil, 200},
		{"removals", 4, false, &checkpointPolicy{firstAt: 2, remember: 16}, 100},
		{"resets", 4, true, &checkpointPolicy{firstAt: 2, remember: 16}, 100},
	} {
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := lastingCluster(t, tc.wear)
				h.permanent(tc.hosts)

				for round := range testenv.Size(t, tc.replacements) / 10 {
					h.replace(10, tc.resets)
					b := h.live[0]
					// Only a base has a proof, and these oplogs grow slowly.
					if round >= 2 && !b.hasCheckpoint() {
						h.age()
						h.within(time.Minute, b.hasCheckpoint)
					}
					t.Log("checkpoint:", b.Report().Checkpoint, h.stats(b))
					if n := h.limitNotice(b); n.Code != "" {
						t.Fatal(n)
					}
					if v := b.view(); b.hasCheckpoint() && (len(v.State.Hosts) > 70 || v.proofEntries() > tc.hosts+1) {
						t.Fatal("the history grows")
					}
				}

				if !h.live[0].hasCheckpoint() {
					t.Error("no checkpoint")
				}
				h.quiet()
				h.keepsWorking()
			})
		})
	}
}

// A member writes a checkpoint that gives it the whole range. A mesh that 0.10.0 has created takes no notice.
func TestOnlyLastingMeshFollowsCheckpoint(t *testing.T) {
	testenv.Slow(t)
	for _, lasting := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			h := newCluster(t)
			h.lasting = lasting
			server, forger := h.working(0), h.working(time.Hour)

			self := forger.opts.ID[:]
			const instance = 100
			wire := slices.Concat([]byte{2, 0, 0, 0, instance, 0, 0, 0, 0, 1}, self, // see baseForm in package ipam
				[]byte{0, 0, 0, 0, 4, 0, 0, 0, 1, byte(wholeRange.Bits())}, wholeRange.Addr().AsSlice(), self, []byte{0, 0, 1, 0})
			v := ipam.Proposal{Op: ipam.OpBase, Hosts: []ipam.HostID{ipam.HostID(self)}, Digest: sha256.Sum256(wire)}
			copy(v.Digest[:], "checkpnt")
			chunk := ipam.Fact{Kind: ipam.FactBase, Chunk: ipam.Chunk{Of: v.Digest, Count: 1, Bytes: wire}}

			h.write(forger, []ipam.Fact{chunk, decision(forger, instance, v)})
			time.Sleep(time.Minute)
			replaced, shown := server.view().Ledger.Instance() > instance, server.Report().Checkpoint == instance
			shutOut := h.add(0, func(b *node) { b.previous = true }).work() != nil
			if replaced != lasting || shown != lasting || shutOut != lasting {
				t.Errorf("lasting: %v; ring replaced: %v, reported: %v, 0.10.0 shut out: %v", lasting, replaced, shown, shutOut)
			}
		})
	}
}

// A host returns when all hosts that it knew are gone, and the checkpoint lists neither them nor itself.
//
//weft:stage ipam
func TestReturnAfterHorizon(t *testing.T) {
	testenv.Long(t)
	for _, how := range []string{"reboot", "backup", "earlier release"} {
		t.Run(how, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := lastingCluster(t, &checkpointPolicy{remember: 1})
				h.previous = true
				first := h.working(0)
				second, third, away := h.working(0), h.working(0), h.working(time.Minute)
				dir := filepath.Join(h.dir, away.name)
				time.Sleep(time.Minute)
				synctest.Wait()
				if err := os.CopyFS(dir+".backup", os.DirFS(dir)); err != nil {
					t.Fatal(err)
				}
				had := away.view().Ledger.Usable()

				h.off(away)
				h.previous = false
				for _, b := range slices.Clone(h.live) {
					h.relaunch(b, false)
				}
				time.Sleep(3 * time.Minute)
				h.replace(maxAwaited+7, true)
				h.age()
				h.age()
				server := h.live[0]
				for _, b := range []*node{first, second, third, away} {
					if h.knownBy(b) > 0 || server.IsRemoved(b.id.ID()) {
						t.Fatalf("%s is still known, or listed: %s", b.name, h.stats(server))
					}
				}

				if how == "backup" {
					h.copyDir(dir+".backup", dir)
				}
				// A reboot deletes the mark. Its age would not show the absence, because it is not in virtual time.
				if err := os.RemoveAll(filepath.Join(dir, statefile.MarkName)); err != nil {
					t.Fatal(err)
				}

				if how == "earlier release" {
					h.relaunch(away, true)
					refused := func(t mesh.Target) bool { return strings.Contains(t.Err, "upgrade it") }
					if !slices.ContainsFunc(away.mesh.Targets(), refused) || h.knownBy(away) > 0 || away.work() == nil {
						t.Errorf("an earlier release is not shut out: %+v", away.mesh.Targets())
					}
					h.off(away)
				}

				away.previous = false
				h.start(away, false)
				for range 180 {
					time.Sleep(time.Second)
					synctest.Wait()
					h.check()
				}
				if away.MayBeStale() || !away.hasCheckpoint() {
					t.Fatalf("it does not return: %s", h.stats(away))
				}
				if err := away.work(); err != nil {
					t.Error(err)
				}
				t.Logf("it had %v and has %v", had, away.view().Ledger.Usable())

				for _, b := range []*node{first, second, third} {
					if n := h.knownBy(b); n > 0 {
						t.Errorf("%s is a member again for %d hosts", b.name, n)
					}
				}
				if !h.isRemovedAutomatically(h.working(time.Minute)) {
					t.Errorf("takeovers wait: %s", h.stats(server))
				}
				h.quiet()
			})
		})
	}
}

// A lasting mesh that has worn out under 0.10.0 recovers when the last member is upgraded, and not before.
//
//weft:stage ipam
func TestWornOutMeshRecovers(t *testing.T) {
	testenv.Long(t)
	for name, wear := range map[string]func(*cluster){
		report.LimitRemovals: func(h *cluster) {
			h.oldFirstHost(100_000, removalsFor(maxLogToAccept))
			h.working(time.Hour)
		},
		report.LimitVoterChanges: func(h *cluster) {
			h.permanent(1)
			first := h.live[0]
			// A pending takeover prevents a base.
			early, late := h.working(time.Minute), h.working(24*time.Hour)
			time.Sleep(5 * time.Second)
			h.vanish(early)
			h.vanish(late)
			time.Sleep(2 * time.Minute)

			h.idleDecisions(first, baseRoom)
			second, _ := h.working(0), h.working(0)
			h.within(time.Hour, func() bool { return len(first.view().Ledger.Voters()) == 3 })
			h.vanish(first)
			time.Sleep(2 * deadAfter)
			_, _ = second.RemoveDead(h.t.Context(), time.Minute, false)
			time.Sleep(time.Minute)
			h.idleFacts(second, maxLogToAccept)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := lastingCluster(t, nil)
				h.previous = true
				wear(h)
				h.previous = false
				a, b := h.live[0], h.live[1]

				h.relaunch(a, false)
				time.Sleep(2 * time.Minute)
				h.wantLimit(a, name, report.NoticeLimitReached, "drop its history: "+b.id.ID().String())

				// The host can still be rolled back.
				h.relaunch(a, true)
				h.relaunch(a, false)

				h.relaunch(b, false)
				time.Sleep(2 * time.Minute)
				h.wantLimit(a, name, "", "")
				if n := countRingEntries(a.mesh.State()); n > longLog || !h.isRemovedAutomatically(h.working(time.Minute)) {
					t.Errorf("the mesh has not recovered: %s", h.stats(a))
				}
				t.Log(h.stats(a))
				h.quiet()
			})
		})
	}
}

// The first host stays while the other voters are replaced. The checkpoint waits for its upgrade from 0.11.0, and a
// mesh from 0.10.0 makes none.
//
//weft:stage ipam
func TestRemovedVotersLeadToCheckpoint(t *testing.T) {
	testenv.Long(t)
	for _, lasting := range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			h := newCluster(t)
			h.lasting = lasting
			h.permanent(3)
			first := h.live[0]
			first.late = true
			h.relaunch(first, false)

			for range maxFormerVoters + 1 {
				h.live[0], h.live[1] = h.live[1], first
				h.replace(1, false)
			}
			time.Sleep(time.Minute)
			if slices.ContainsFunc(h.live, func(b *node) bool { return b.view().usesCheckpoints() }) {
				t.Fatalf("a voter wants a checkpoint that 0.11.0 would refuse: %s", h.stats(first))
			}

			first.late = false
			h.relaunch(first, false)
			if got := h.within(5*time.Minute, first.hasCheckpoint); got != lasting {
				t.Errorf("lasting: %v, checkpoint: %v: %s", lasting, got, h.stats(first))
			}
			h.quiet()
		})
	}
}

// A small mesh compacts its oplogs, and replaces its first host, without a checkpoint.
//
//weft:stage ipam
func TestYoungMeshHasNoCheckpoint(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, nil)
		h.permanent(3)
		h.replace(6, true)
		h.age()
		if err := h.add(0, func(b *node) { b.previous = true }).work(); err != nil || h.live[0].hasCheckpoint() {
			t.Errorf("an earlier release joins with %v: %s", err, h.stats(h.live[0]))
		}
	})
}

// Both sides of a partition force each other out, grant space, make checkpoints and compact their oplogs.
//
//weft:stage ipam
func TestForkByForceHeals(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		h := checkpointed(t, rememberedRemovals)
		h.working(0)
		h.working(0)
		h.working(0)
		h.within(time.Hour, func() bool { return len(h.live[0].view().Ledger.Voters()) == 4 })
		all := slices.Clone(h.live)
		sides := [][]*node{slices.Clone(all[:2]), slices.Clone(all[2:])}
		side := func(a netip.Addr) int {
			for i, nodes := range sides {
				if slices.ContainsFunc(nodes, func(b *node) bool { return b.has(a) }) {
					return i
				}
			}
			return -1 // a worker, which knows only the side that it joins
		}

		h.net.SetGate(func(src, dst netip.Addr) bool { return side(src)+side(dst) != 1 })
		time.Sleep(2 * deadAfter)
		for i, nodes := range sides {
			for _, other := range sides[1-i] {
				if _, err := nodes[0].RemovePeer(t.Context(), other.name, true); err != nil {
					t.Fatal(api.Describe(err))
				}
			}
		}

		for i := range sides {
			h.live = slices.Clone(sides[i])
			gate := func(src, dst netip.Addr) bool { return (side(src) == 1-i) == (side(dst) == 1-i) }
			h.net.SetGate(gate)
			for range 1 + i {
				h.age()
				time.Sleep(compactInterval)
			}
			t.Log(h.stats(h.live[0]))
		}

		h.live = all
		h.net.SetGate(nil)
		time.Sleep(5 * time.Minute)
		h.quiet()
		for _, b := range h.live {
			b.Restore(nil)
			if err := b.work(); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(5 * time.Minute)
		v := all[0].view()
		if lost := v.Ledger.Ring().Fraction(wholeRange, func(o ipam.HostID) bool { return !v.reachable(o) }); lost > 0 {
			t.Errorf("absent hosts own %v of the range", lost)
		}

		h.age()
		if !h.isRemovedAutomatically(h.working(time.Minute)) {
			t.Errorf("removals have stopped: %s", h.stats(all[0]))
		}
		h.quiet()
	})
}

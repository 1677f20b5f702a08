package addrspace

import (
	"errors"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh"
	"weft/router/statefile"
)

// hookedStore passes each write to a function, which may carry it out.
type hookedStore struct {
	mesh.Store
	hook writeHook
}

type writeHook func(put map[string][]byte, write func() error) error

func (s hookedStore) Apply(bucket string, put map[string][]byte, del []string) error {
	return s.hook(put, func() error { return s.Store.Apply(bucket, put, del) })
}

// hookWrites takes effect when the host starts.
func (b *node) hookWrites(hook writeHook) {
	b.store = func(s mesh.Store) mesh.Store { return hookedStore{Store: s, hook: hook} }
}

// canRollBack reports whether release 0.10.0 would open a host's state file.
func (h *cluster) canRollBack(b *node) bool {
	h.t.Helper()
	stored, err := b.file.Load("mesh")
	if err != nil {
		h.t.Fatal(err)
	}
	_, err = mesh.ParseGenesis(stored["founding"])
	return err == nil
}

func (b *node) hasAcceptedCheckpoint() bool {
	accepts := func(f ipam.Fact) bool { return f.By == b.owner() && acceptsCheckpoint(f) }
	return slices.ContainsFunc(b.view().Folded.Facts, accepts)
}

// copyDir replaces a state directory with a copy of another. It omits the mark, which a real host keeps in its run
// directory, and which would vouch for the copy.
func (h *cluster) copyDir(from, to string) {
	h.t.Helper()
	if err := errors.Join(os.RemoveAll(to), os.CopyFS(to, os.DirFS(from))); err != nil {
		h.t.Fatal(err)
	}
	if err := os.RemoveAll(filepath.Join(to, statefile.MarkName)); err != nil {
		h.t.Fatal(err)
	}
}

// wornMesh is a mesh whose hosts have backups from just before the first checkpoint. That checkpoint makes each
// of them compact its oplog, and forget the first host.
type wornMesh struct {
	*cluster
	first *node   // it was reset
	hosts []*node // three voters and a worker
	ring  []ipam.Block
}

func newWornMesh(t *testing.T) *wornMesh {
	h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
	h.previous = true
	h.permanent(4)
	worn := &wornMesh{cluster: h, first: h.live[0]}
	h.working(24 * time.Hour)
	if err := h.reset(worn.first); err != nil {
		t.Fatal(err)
	}
	time.Sleep(5 * time.Minute)

	h.previous = false
	worn.hosts = slices.Clone(h.live)
	worn.ring = h.live[0].view().Ledger.Ring().Blocks()
	// The hosts are disconnected first, so that the long oplogs lead to no plain base.
	for _, b := range worn.hosts {
		b.host.Crash()
	}
	for _, b := range worn.hosts {
		worn.lengthenOplog(b)
		h.off(b)
		b.previous = false
		dir := filepath.Join(h.dir, b.name)
		h.copyDir(dir, dir+".backup")
	}
	return worn
}

// lengthenOplog has a host repeat whether it stands as a voter, so often that a base makes it compact its oplog.
func (h *cluster) lengthenOplog(b *node) {
	count := uint32(2)
	if b.view().Ledger.IsCandidate(b.owner()) {
		count++
	}
	var facts []ipam.Fact
	for i := range uint32(longLog) {
		facts = append(facts, ipam.Fact{Kind: ipam.FactCandidacy, Serial: count + 2*i})
	}
	h.write(b, facts)
}

// restore turns a host off, and restores its backup.
func (m *wornMesh) restore(b *node) {
	if slices.Contains(m.live, b) {
		m.off(b)
	}
	dir := filepath.Join(m.dir, b.name)
	m.copyDir(dir+".backup", dir)
}

// upgradeAll starts all hosts from their backups, with this release.
func (m *wornMesh) upgradeAll() {
	for _, b := range m.hosts {
		m.restore(b)
	}
	// After this pause, no packet of the last run is in flight.
	time.Sleep(time.Minute)
	for _, b := range m.hosts {
		m.start(b, false)
	}
}

func (b *node) isCompacted() bool { return countRingEntries(b.mesh.State()) < longLog }

// isPastStep reports whether all hosts have completed the step. No address may have two owners meanwhile.
func (m *wornMesh) isPastStep() bool {
	m.check()
	return !slices.ContainsFunc(m.live, func(b *node) bool {
		settled := !b.MayBeStale() && b.hasCheckpoint() && !m.canRollBack(b)
		return !settled || !b.isCompacted() || b.knows(m.first)
	})
}

// awaitStep waits until all hosts have completed the step, and checks their rings.
func (m *wornMesh) awaitStep(want []ipam.Block) {
	m.t.Helper()
	done := m.within(5*time.Minute, m.isPastStep)
	for _, b := range m.live {
		if got := b.view().Ledger.Ring().Blocks(); !done || !slices.Equal(got, want) {
			m.t.Fatalf("the step is complete: %v; %s has the ring\n%v, want\n%v\n%s", done, b.name, got, want, m.stats(b))
		}
	}
}

// crashAt has a host lose power just before or after its nth write. It reports whether the step has so many.
func (m *wornMesh) crashAt(b *node, n int, after bool) bool {
	var (
		mu      sync.Mutex
		writes  int
		crashed atomic.Bool
	)
	b.hookWrites(func(_ map[string][]byte, write func() error) error {
		mu.Lock()
		defer mu.Unlock()
		writes++
		if writes == n {
			b.host.Crash()
			crashed.Store(true)
		}
		if writes < n || (writes == n && after) {
			return write()
		}
		return errors.New("the power is off")
	})

	m.upgradeAll()
	b.store = nil
	m.within(5*time.Minute, func() bool { return crashed.Load() || m.isPastStep() })
	// The last writes are delayed.
	time.Sleep(time.Second)
	synctest.Wait()
	reached := crashed.Load()
	reliesOnCheckpoint := b.hasAcceptedCheckpoint() || b.isCompacted() || !b.knows(m.first)
	if reliesOnCheckpoint && m.canRollBack(b) {
		m.t.Fatalf("%s relies on the checkpoint, but an earlier release can open its state", b.name)
	}

	m.off(b)
	m.start(b, false)
	m.awaitStep(m.ring)
	return reached
}

// Each host in turn loses power before and after each write, from its upgrade until it has voted for the first
// checkpoint, compacted its oplog and forgotten the first host.
//
//weft:stage ipam
func TestCrashAtEachWriteOfCheckpoint(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		const writesAtStart = 2 // without them, the mesh does not run
		worn := newWornMesh(t)
		for _, b := range worn.hosts {
			for n, more := writesAtStart+1, true; more; n++ {
				t.Logf("%s crashes at write %d", b.name, n)
				before := worn.crashAt(b, n, false)
				after := worn.crashAt(b, n, true)
				more = before || after
			}
		}
		worn.quiet()
	})
}

// After the first checkpoint, all hosts grant space, and a later checkpoint replaces those grants. Each host in
// turn is then restored from a backup in which it still owns that space.
//
//weft:stage ipam
func TestBackupFromBeforeCheckpoint(t *testing.T) {
	testenv.Long(t)
	synctest.Test(t, func(t *testing.T) {
		worn := newWornMesh(t)
		worn.upgradeAll()
		worn.awaitStep(worn.ring)
		late := worn.working(24 * time.Hour)
		for _, b := range worn.hosts {
			largest := slices.MinFunc(b.view().Ledger.Usable(), func(p, q netip.Prefix) int { return p.Bits() - q.Bits() })
			addr := netip.PrefixFrom(largest.Addr().Next().Next(), wholeRange.Bits())
			if _, _, err := late.claimStaticIP(t.Context(), b.name, addr); err != nil {
				t.Fatal(err)
			}
		}

		time.Sleep(compactInterval)
		worn.age()
		worn.quiet()
		want := late.view().Ledger.Ring().Blocks()

		for _, b := range worn.hosts {
			worn.restore(b)
			worn.start(b, false)
			worn.awaitStep(want)
		}

		worn.quiet()
		if !worn.isRemovedAutomatically(worn.working(time.Minute)) {
			t.Errorf("removals have stopped: %s", worn.stats(late))
		}
	})
}

// While a host cannot store the new format, it neither accepts a checkpoint nor compacts its oplog for one.
func TestFormatPrecedesCheckpoint(t *testing.T) {
	testenv.Slow(t)
	synctest.Test(t, func(t *testing.T) {
		h := lastingCluster(t, &checkpointPolicy{remember: rememberedRemovals})
		h.previous = true
		voter, worker := h.working(0), h.working(24*time.Hour)
		failFormat := func(put map[string][]byte, write func() error) error {
			if put["founding"] != nil {
				return errors.New("no space left")
			}
			return write()
		}

		for _, b := range []*node{worker, voter} {
			b.hookWrites(failFormat)
			h.relaunch(b, false)
		}
		if h.within(time.Minute, voter.hasAcceptedCheckpoint) {
			t.Fatal("a voter that can be rolled back has accepted a checkpoint")
		}

		voter.store = nil
		h.relaunch(voter, false)
		if !h.within(time.Minute, worker.hasCheckpoint) {
			t.Fatalf("no checkpoint: %s", h.stats(voter))
		}
		copies, _ := worker.view().missingBaseProofs()
		if err := worker.appendEntries(copies); err != nil {
			t.Fatal(err)
		}
		if len(worker.AppendPendingFacts()) == 0 || worker.Obsolete() != nil {
			t.Fatal("a host that can be rolled back follows the checkpoint")
		}

		worker.store = nil
		h.relaunch(worker, false)
		if h.canRollBack(worker) || worker.Obsolete() == nil {
			t.Error("the host does not follow the checkpoint once it can write")
		}
	})
}

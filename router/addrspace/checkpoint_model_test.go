package addrspace

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/dev/testenv"
	"weft/ipam"
)

// A worn mesh is upgraded host by host, and then makes checkpoints that keep one takeover. Servers are replaced, crash
// and lose their state files. Former hosts return long after they were forgotten, some from a backup, and some with
// release 0.10.0 first. No address ever has two owners, and in the end the mesh still removes hosts and compacts.
//
//weft:stage ipam
func TestCheckpointsAtRandom(t *testing.T) {
	testenv.Long(t)
	for _, seed := range testenv.Seeds(t, 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h := lastingCluster(t, &checkpointPolicy{remember: 1})
				model := checkpointModel{&lifetimeModel{cluster: h, random: rand.New(rand.NewPCG(seed, 0))}}
				model.previous = true
				model.permanent(3)
				model.join()
				model.previous = false

				for range testenv.Size(t, 24) {
					steps := []func(){
						model.join, model.leave, model.comeBack, model.upgrade, model.upgrade, model.loseState, model.replaceServer, model.age,
					}
					steps[model.random.IntN(len(steps))]()
					model.watch(model.random.IntN(20))
					// Servers admit the new hosts.
					slices.SortStableFunc(model.live, func(x, y *node) int { return int(x.ephemeral - y.ephemeral) })
				}

				model.finish()
			})
		})
	}
}

type checkpointModel struct{ *lifetimeModel }

func (m checkpointModel) watch(seconds int) {
	for range seconds {
		time.Sleep(time.Second)
		synctest.Wait()
		m.check()
	}
}

func (m checkpointModel) join() {
	if len(m.workers()) == 2 {
		m.leave()
	}
	m.backUp(m.working(time.Minute))
}

func (m checkpointModel) backUp(b *node) {
	synctest.Wait()
	dir := filepath.Join(m.dir, b.name)
	m.must(os.RemoveAll(dir + ".backup"))
	m.must(os.CopyFS(dir+".backup", os.DirFS(dir)))
}

// upgrade restarts two of the hosts that run 0.10.0, or else crashes any host.
func (m checkpointModel) upgrade() {
	hosts := slices.DeleteFunc(slices.Clone(m.live), func(b *node) bool { return !b.previous })
	if len(hosts) == 0 {
		hosts = []*node{m.live[m.random.IntN(len(m.live))]}
	}
	for _, b := range hosts[:min(len(hosts), 2)] {
		m.t.Log(b.name, "restarts with this release")
		m.cluster.relaunch(b, false)
	}
}

func (m checkpointModel) loseState() {
	b := m.live[m.random.IntN(3)]
	m.t.Log(b.name, "loses its state file")
	had := b.view().Ledger.Usable()
	m.off(b)
	m.must(os.RemoveAll(filepath.Join(m.dir, b.name)))
	m.start(b, false)
	m.awaitReturn(b)
	if has := b.view().Ledger.Usable(); len(had) > 0 && len(has) == 0 {
		m.t.Fatalf("%s had %v, and has nothing", b.name, had)
	}
}

// replaceServer removes the first server, which may return like a worker.
func (m checkpointModel) replaceServer() {
	old := m.live[0]
	m.t.Log(old.name, "is replaced")
	b := m.working(0)
	votes := func() bool { return slices.Contains(old.view().Ledger.Voters(), b.owner()) }
	if !m.within(10*time.Minute, func() bool { m.endProbation(); return votes() }) {
		m.t.Fatalf("%s does not vote: %s", b.name, m.stats(old))
	}

	m.backUp(old)
	m.off(old)
	m.away = append(m.away, old)
	time.Sleep(2 * deadAfter)
	if _, err := b.RemoveDead(m.t.Context(), time.Minute, false); err != nil {
		m.t.Fatal(api.Describe(err))
	}
}

func (m checkpointModel) endProbation() {
	for _, b := range m.live {
		b.mu.Lock()
		b.memberSince = time.Now()
		b.mu.Unlock()
	}
}

// comeBack starts the host that has been away for longest. One with 0.10.0 is refused if there is a checkpoint.
func (m checkpointModel) comeBack() {
	if len(m.away) == 0 {
		return
	}

	b := m.away[0]
	server := m.live[0]
	m.away = m.away[1:]
	forgotten := m.knownBy(b) == 0
	restored := forgotten && m.random.IntN(2) == 0
	if restored {
		dir := filepath.Join(m.dir, b.name)
		m.must(os.RemoveAll(dir))
		m.must(os.CopyFS(dir, os.DirFS(dir+".backup")))
	}
	_, listed := server.view().Ledger.LastTakeover(b.owner())
	m.t.Logf("%s returns; forgotten: %v, listed: %v, from a backup: %v, with 0.10.0: %v; checkpoint %d",
		b.name, forgotten, listed, restored, b.previous, server.Report().Checkpoint)

	if b.previous && server.hasCheckpoint() {
		m.start(b, false)
		time.Sleep(30 * time.Second)
		if server.view().reachable(b.owner()) {
			m.t.Fatalf("%s is not shut out", b.name)
		}
		m.off(b)
		b.previous = false
	}

	m.start(b, false)
	m.awaitReturn(b)
}

// awaitReturn waits until a host is a member again. A removed host uses its former space until it has met one.
func (m checkpointModel) awaitReturn(b *node) {
	server := m.live[0]
	back := func() bool {
		v := server.view()
		return v.reachable(b.owner()) && !v.removed[b.owner()] && !b.MayBeStale() && b.view() != nil &&
			b.view().Ledger.Instance() == v.Ledger.Instance()
	}
	if !m.within(5*time.Minute, back) {
		m.t.Fatalf("%s does not return: %s; %q", b.name, m.stats(server), b.notices())
	}

	m.check()
	b.Restore(nil)
	m.must(b.work())
}

// finish checks that the mesh still decides, and that only live hosts own space.
func (m checkpointModel) finish() {
	for slices.ContainsFunc(m.live, func(b *node) bool { return b.previous }) {
		m.upgrade()
	}

	m.age()
	server := m.live[0]
	if !server.hasCheckpoint() || !m.isRemovedAutomatically(m.working(time.Minute)) {
		m.t.Errorf("no checkpoint, or no removal: %s; %q", m.stats(server), server.notices())
	}

	m.quiet()
	v := server.view()
	if lost := v.Ledger.Ring().Fraction(wholeRange, func(o ipam.HostID) bool { return !v.reachable(o) }); lost > 0 {
		m.t.Errorf("absent hosts own %v of the range", lost)
	}
	m.t.Log("checkpoint:", server.Report().Checkpoint, m.stats(server))
}

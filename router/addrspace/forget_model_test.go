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

	"weft/dev/testenv"
	"weft/ipam"
)

// Workers join, vanish, reset and return, some from a backup and after they were forgotten. Three servers crash, roll
// back and upgrade. No address ever has two owners, and in the end the workers that stayed away are forgotten.
//
//weft:stage ipam
func TestForgettingAtRandom(t *testing.T) {
	testenv.Long(t)
	for _, seed := range testenv.Seeds(t, 1) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				m := &lifetimeModel{cluster: newCluster(t), random: rand.New(rand.NewPCG(seed, 0))}
				m.permanent(3)
				m.servers = slices.Clone(m.live)

				for range testenv.Size(t, 20) {
					steps := []func(){m.join, m.join, m.leave, m.leave, m.comeBack, m.restart, m.age}
					steps[m.random.IntN(len(steps))]()
					for range m.random.IntN(40) {
						time.Sleep(time.Second)
						synctest.Wait()
						m.check()
					}
				}

				m.finish()
			})
		})
	}
}

type lifetimeModel struct {
	*cluster
	random  *rand.Rand
	servers []*node
	away    []*node // workers that are powered off
}

func (m *lifetimeModel) must(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *lifetimeModel) workers() []*node {
	return slices.DeleteFunc(slices.Clone(m.live), func(b *node) bool { return b.ephemeral == 0 })
}

// join adds a worker, and backs it up.
func (m *lifetimeModel) join() {
	if len(m.workers()) == 3 {
		m.leave()
	}
	w := m.add(time.Minute, func(b *node) { b.old = m.random.IntN(4) == 0 })
	dir := filepath.Join(m.dir, w.name)
	m.must(w.work())
	synctest.Wait()
	m.must(os.CopyFS(dir+".backup", os.DirFS(dir)))
	m.t.Log(w.name, "joins")
}

func (m *lifetimeModel) leave() {
	workers := m.workers()
	if len(workers) == 0 {
		return
	}

	w := workers[m.random.IntN(len(workers))]
	if m.random.IntN(3) == 0 {
		m.t.Log(w.name, "resets")
		m.must(m.reset(w))
		return
	}
	m.t.Log(w.name, "vanishes")
	m.off(w)
	m.away = append(m.away, w)
}

// comeBack starts the worker that has been away for longest. It uses its former space until it has met a member.
func (m *lifetimeModel) comeBack() {
	if len(m.away) == 0 {
		return
	}

	w := m.away[0]
	server := m.live[0]
	m.away = m.away[1:]
	forgotten := m.knownBy(w) == 0
	restored := forgotten && m.random.IntN(2) == 0
	if restored {
		dir := filepath.Join(m.dir, w.name)
		m.must(os.RemoveAll(dir))
		m.must(os.CopyFS(dir, os.DirFS(dir+".backup")))
	}

	m.t.Logf("%s returns; forgotten: %v, from a backup: %v", w.name, forgotten, restored)
	m.start(w, false)
	back := func() bool {
		v := server.view()
		o := ipam.HostID(w.id.ID())
		return v.reachable(o) && !v.removed[o] && !w.MayBeStale()
	}
	if !m.within(3*time.Minute, back) {
		m.t.Fatalf("%s does not return: %s", w.name, m.stats(server))
	}
	if _, lost := w.view().Ledger.Lost(); forgotten && !lost {
		m.t.Fatalf("%s does not know that it was removed", w.name)
	}
	m.must(w.work())
}

// restart crashes a server, which may come back with another release.
func (m *lifetimeModel) restart() {
	m.relaunch(m.servers[m.random.IntN(len(m.servers))], m.random.IntN(4) == 0)
}

func (m *lifetimeModel) relaunch(b *node, old bool) {
	m.t.Logf("%s restarts; older release: %v", b.name, old)
	m.off(b)
	b.old = old
	m.start(b, false)
	time.Sleep(10 * time.Second)
	// Servers come first, because they admit the new hosts.
	slices.SortStableFunc(m.live, func(x, y *node) int { return int(x.ephemeral - y.ephemeral) })
}

// finish upgrades all hosts, and checks that they forget the workers that are away.
func (m *lifetimeModel) finish() {
	for _, b := range slices.Clone(m.live) {
		if b.old {
			m.relaunch(b, false)
		}
	}
	m.age()
	m.quiet()
	for _, w := range m.away {
		if n := m.knownBy(w); n > 0 {
			m.t.Errorf("%s is still known by %d hosts", w.name, n)
		}
	}
}

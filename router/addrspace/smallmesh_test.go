package addrspace

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/testenv"
	"weft/ipam"
	"weft/mesh/oplog"
	"weft/router/statefile"
)

// dockerPatience is how long Docker's request for an address may take.
const dockerPatience = 25 * time.Second

// startWorkload requests an address as Docker would.
func (sp *testSpace) startWorkload(key string, arg ipam.AddrArg) (ipam.Allocation, error) {
	ctx, cancel := context.WithTimeout(context.Background(), dockerPatience)
	defer cancel()
	al, _, err := sp.Allocate(ctx, key, arg)
	if err != nil {
		return al, err
	}
	return al, sp.CheckAllocated(key, []ipam.Allocation{al}, nil)
}

// powerOff stops a host without an announcement, and empties its run directory.
func (f *fleet) powerOff(m *member) {
	f.t.Helper()
	m.kill()
	m.host.fresh, m.host.genesis = false, m.mesh.State().Genesis
	m.host.lastGrant = m.LastGrant()
	f.must(m.file.Close())
	f.must(os.RemoveAll(filepath.Join(m.host.runDir, statefile.MarkName)))
}

// depart does what `weft reset` does.
func (f *fleet) depart(m *member) {
	f.t.Helper()
	m.paced.Store(true)
	reset, err := m.BeginReset(f.t.Context(), false)
	f.must(err)
	to, err := reset.FindRecipient(f.t.Context())
	f.must(err)
	f.must(reset.Finish(f.t.Context(), to))

	_, err = m.mesh.Append(oplog.Draft{Kind: oplog.KindDepart})
	f.must(err)
	// Meanwhile, the announcement arrives.
	time.Sleep(time.Second)
	m.kill()
}

// remove does what `weft prime --alone && weft rmpeer --force` does, for a host that is off.
func (f *fleet) remove(dead, by *member) {
	f.t.Helper()
	f.until("the host is missed", func() bool { return !by.isReachable(dead.opts.ID) })
	by.ConfirmAlone()
	_, err := by.RemovePeer(f.t.Context(), dead.opts.ID.String(), true)
	f.must(err)
}

func (f *fleet) must(err error) {
	f.t.Helper()
	if err != nil {
		f.t.Fatal(api.Describe(err))
	}
}

// machine is a host of a smallMesh, across its reboots.
type machine struct {
	*member
	off       bool
	workloads []ipam.Allocation
	rollBack  func() // restores the last snapshot of its disk; nil: there is none
	outdated  bool   // it was rolled back or removed, and has not met its peer since
}

// smallMesh has one or two machines.
type smallMesh struct {
	*fleet
	machines []*machine
	started  int
}

// Meshes of one and two hosts go through random reboots, absences, replacements, removals and disk rollbacks. After
// each step, every running host starts a workload. Only a host that was rolled back or removed may use another host's
// address, and it gives that address up when they meet. TestRebootedHostKeepsWaiting has the exceptions.
//
//weft:stage long-simulations
func TestSmallMeshKeepsAllocating(t *testing.T) {
	testenv.Heavy(t)
	for _, seed := range testenv.Seeds(t, 4) {
		t.Run(fmt.Sprint("seed ", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &smallMesh{fleet: newFleet(t)}
				s.machines = []*machine{{member: s.first}}
				s.check()

				random := rand.New(rand.NewPCG(seed, 0))
				for range testenv.Size(t, 40) {
					if random.IntN(2) == 0 {
						slices.Reverse(s.machines)
					}
					steps := s.possibleSteps()
					step := steps[random.IntN(len(steps))]
					t.Logf("step: %v %s", s.machines[0].opts.ID, step.name)
					step.do(s.machines[0])
					s.check()
				}
			})
		})
	}
}

type meshStep struct {
	name     string
	possible bool
	do       func(*machine)
}

// possibleSteps returns what can happen to the first machine now. At most one machine is outdated at a time, so that
// the other one always has the true ring.
func (s *smallMesh) possibleSteps() []meshStep {
	m, other := s.machines[0], s.machines[len(s.machines)-1]
	single := m == other
	together := !single && !m.off && !other.off
	removable := m.off && !other.off && !other.outdated

	steps := []meshStep{
		{"boots", m.off, s.boot},
		{"is switched off", !m.off, s.switchOff},
		{"reboots", !m.off, func(m *machine) {
			s.switchOff(m)
			s.boot(m)
		}},
		{"sleeps", !m.off, func(m *machine) { m.sleep(2 * statefile.MaxPause) }},
		{"is rolled back", m.off && m.rollBack != nil && !other.outdated, func(m *machine) {
			m.rollBack()
			m.outdated = !single
			s.boot(m)
		}},
		{"grants its next address", together, s.grantNext},
		{"gets a peer", single && !m.off, s.addPeer},
		{"leaves", together, func(m *machine) {
			s.depart(m.member)
			s.dropFirst()
		}},
		{"is removed, and will return", removable && !m.outdated, func(m *machine) {
			s.remove(m.member, other.member)
			m.outdated = true
		}},
		{"is removed for good", removable && !m.outdated, func(m *machine) {
			s.remove(m.member, other.member)
			s.dropFirst()
		}},
	}
	return slices.DeleteFunc(steps, func(step meshStep) bool { return !step.possible })
}

// switchOff also takes a snapshot of the disk, unless there is one.
func (s *smallMesh) switchOff(m *machine) {
	s.powerOff(m.member)
	m.off = true
	if m.rollBack != nil {
		return
	}
	restore, lastGrant, workloads := m.host.copyState(), m.host.lastGrant, slices.Clone(m.workloads)
	m.rollBack = func() {
		restore()
		m.host.lastGrant, m.workloads, m.rollBack = lastGrant, workloads, nil
	}
}

func (s *smallMesh) boot(m *machine) {
	m.member, m.off = s.run(m.host), false
	m.Restore(m.workloads)
	m.look()
	for _, other := range s.machines {
		if other != m && !other.off {
			s.must(m.mesh.AddTargets([]string{other.addr.String() + ":6783"}, false))
		}
	}
}

func (s *smallMesh) addPeer(m *machine) {
	s.first = m.member
	added := &machine{member: s.join(0)}
	added.host.targets = []string{m.addr.String()}
	s.machines = append(s.machines, added)
}

// dropFirst forgets a machine that is gone. No host could repair a rollback to before that, so the snapshot goes too.
func (s *smallMesh) dropFirst() {
	s.machines = s.machines[1:]
	s.machines[0].rollBack = nil
}

// grantNext has the peer claim a free address that m would soon allocate, so that a rollback of m causes a collision.
func (s *smallMesh) grantNext(m *machine) {
	al, err := m.startWorkload("probe", ipam.AddrArg{Kind: ipam.ArgDefault})
	s.must(err)
	m.Free("probe")
	time.Sleep(ipam.Hold + time.Second)
	s.start(s.machines[1], ipam.AddrArg{Kind: ipam.ArgIP, Prefix: al.Addr})
}

func (s *smallMesh) start(m *machine, arg ipam.AddrArg) {
	s.started++
	al, err := m.startWorkload(fmt.Sprint("workload", s.started), arg)
	if err != nil {
		s.t.Fatalf("%v starts no workload: %s", m.opts.ID, api.Describe(err))
	}
	m.workloads = append(m.workloads, al)
}

func (s *smallMesh) check() {
	running := slices.DeleteFunc(slices.Clone(s.machines), func(m *machine) bool { return m.off })
	for _, m := range running {
		s.start(m, ipam.AddrArg{Kind: ipam.ArgDefault})
	}
	if len(running) == 2 {
		// Meanwhile, the hosts sync, and grant each other space.
		time.Sleep(30 * time.Second)
	}
	synctest.Wait()

	complete := len(running) == len(s.machines)
	for _, m := range running {
		if status := m.Report().Status; status != "ready" {
			s.t.Fatalf("%v allocates, but its status is %q", m.opts.ID, status)
		}
		if complete {
			s.checkSynced(m)
		}
	}

	used := map[netip.Prefix]bool{}
	for _, m := range s.machines {
		if m.outdated {
			continue
		}
		for _, al := range m.workloads {
			if used[al.Addr] {
				s.t.Fatalf("%v is used twice", al.Addr)
			}
			used[al.Addr] = true
		}
	}
}

// checkSynced checks a machine that misses no peer, and removes its workloads that have lost their address.
func (s *smallMesh) checkSynced(m *machine) {
	if notice := m.notice(report.NoticeStateStale); notice != "" {
		s.t.Fatalf("%v misses no peer, but reports: %s", m.opts.ID, notice)
	}

	for _, lost := range m.UnusableAddrs().Lost {
		notice := m.notice(report.NoticeAddressLost)
		if !m.outdated || notice == "" {
			s.t.Fatalf("%v has lost %v; rolled back or removed: %v; notice: %q", m.opts.ID, lost, m.outdated, notice)
		}
		s.t.Logf("%v gives up %v", m.opts.ID, lost.Addr)
		m.Free(lost.Container)
		m.workloads = slices.DeleteFunc(m.workloads, func(al ipam.Allocation) bool { return al == lost })
	}
	m.outdated = false
}

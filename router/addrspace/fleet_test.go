package addrspace

import (
	"context"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/dev/simnet"
	"weft/ipam"
	"weft/mesh"
	"weft/peer"
)

// fleet is a mesh of running Spaces on a simulated network. It needs a synctest bubble.
type fleet struct {
	t     *testing.T
	net   *simnet.Net
	first *member
	n     byte
	calls atomic.Int64 // RPCs between the hosts
}

type member struct {
	*testSpace
	host *testHost
	addr netip.Addr
	kill func() // stops it without an announcement
	// paced makes a reconciliation take virtual time, which a host that keeps poking itself would otherwise stop.
	paced atomic.Bool
}

func newFleet(t *testing.T) *fleet {
	f := &fleet{t: t, net: simnet.New(1)}
	// The pause lets memberlist's probes expire.
	t.Cleanup(func() { time.Sleep(time.Minute) })
	f.first = f.run(newBootstrapHost(t))
	return f
}

// join adds a host, and waits until it has address space.
func (f *fleet) join(ephemeral time.Duration) *member {
	h := newHost(f.t, f.first.host.secret)
	h.fresh, h.ephemeral = true, ephemeral
	m := f.run(h)
	if err := m.mesh.AddTargets([]string{f.first.addr.String() + ":6783"}, false); err != nil {
		f.t.Fatal(err)
	}
	f.until("the new host has space", func() bool { return hasSpace(m.currentRing()) })
	m.Restore(nil)
	m.look()
	return m
}

// run starts a host's mesh and Manager, and reconciles as a router does: only after a change or a poke.
func (f *fleet) run(h *testHost) *member {
	f.n++
	h.calls = &f.calls
	m := &member{host: h, addr: netip.AddrFrom4([4]byte{192, 168, 1, f.n})}
	h.network = f.net.Host(m.addr.String(), m.addr, h.controlAddr())
	poked := make(chan struct{}, 1)
	h.poke = func() {
		select {
		case poked <- struct{}{}:
		default:
		}
	}
	m.testSpace = h.start()

	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = m.mesh.Run(ctx) })
	<-m.mesh.Ready()
	wg.Go(func() { _ = m.Run(ctx) })
	wg.Go(func() {
		for {
			m.AppendPendingFacts()
			m.look()
			if m.paced.Load() {
				time.Sleep(100 * time.Millisecond)
			}
			select {
			case <-poked:
			case <-ctx.Done():
				return
			}
		}
	})

	m.kill = func() { cancel(); wg.Wait() }
	f.t.Cleanup(m.kill)
	return m
}

func (f *fleet) until(what string, ok func() bool) {
	f.t.Helper()
	for range 300 {
		synctest.Wait()
		if ok() {
			return
		}
		time.Sleep(time.Second)
	}
	f.t.Fatalf("timed out: %s", what)
}

func (m *member) voters() int { return len(m.Report().Electors) }

func (m *member) notice(code report.NoticeCode) string {
	for _, n := range m.Notices(func(s string) string { return s }, reattach) {
		if n.Code == code {
			return n.String()
		}
	}
	return ""
}

func (m *member) allocates(t *testing.T, subnet netip.Prefix, from, to int) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	for i := from; i < to; i++ {
		if _, _, err := m.allocate(ctx, fmt.Sprint(i), subnet); err != nil {
			t.Fatalf("allocation %d in %v: %v", i, subnet, err)
		}
	}
}

func TestPartitionedHostAllocatesFromGrownSpace(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		// The host is ephemeral, so it keeps no reserves.
		m := f.join(time.Hour)
		network := pfx("10.33.0.0/22")
		m.allocates(t, wholeRange, 0, 128)
		m.allocates(t, network, 0, 8)
		f.until("both grants have doubled", func() bool {
			return slices.Equal(m.subnetUsage(), []ipam.Usage{
				{Subnet: wholeRange, Owned: 512, Used: 128},
				{Subnet: network, Owned: 32, Used: 8},
			})
		})

		f.first.kill()
		f.until("status warns", func() bool {
			const want = "unreachable hosts own 99% of 10.32.0.0/12; this host has 384 free"
			return strings.HasPrefix(m.notice(report.NoticeSpaceAtRisk), want)
		})
		m.allocates(t, wholeRange, 128, 500)
		m.allocates(t, network, 8, 30)
	})
}

func TestLostQuorumNeedsForce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		f.until("both vote", func() bool { return m.voters() == 2 })
		if n := m.notice(report.NoticeSpaceAtRisk) + m.notice(report.NoticeQuorumAtRisk); n != "" {
			t.Errorf("a healthy mesh warns: %s", n)
		}

		f.first.kill()
		f.until("status warns", func() bool {
			return strings.Contains(m.notice(report.NoticeSpaceAtRisk), "own 93% of 10.32.0.0/12; this host has 65792 free") &&
				strings.Contains(m.notice(report.NoticeQuorumAtRisk), "is lost, so")
		})

		if _, err := m.RemoveDead(t.Context(), 0, false); !strings.Contains(api.Describe(err), "no majority") {
			t.Errorf("removal without a quorum: %v", err)
		}
		if out, err := m.RemoveDead(t.Context(), 0, true); err != nil || len(out.Removed) != 1 || m.voters() != 1 {
			t.Errorf("removal by force: %+v, %v", out, err)
		}
	})
}

// `weft rmpeer --dead` skips a host that announced a stop, so the hint has to name it.
func TestHintNamesStoppedOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		m.allocates(t, wholeRange, 0, 1)

		if err := f.first.mesh.AnnounceStop(t.Context()); err != nil {
			t.Fatal(err)
		}
		f.first.kill()
		f.until("status warns", func() bool { return m.notice(report.NoticeSpaceAtRisk) != "" })
		if n := m.notice(report.NoticeSpaceAtRisk); !strings.HasSuffix(n, "weft rmpeer --force "+f.first.opts.ID.String()) {
			t.Errorf("the notice %q does not end with weft rmpeer --force for the owner", n)
		}
	})
}

func TestRemoveDeadWorkers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		second, third := f.join(0), f.join(0)
		f.until("the first three vote", func() bool { return f.first.voters() == 3 })
		time.Sleep(2 * time.Minute)

		for range 3 {
			worker := f.join(0)
			time.Sleep(2 * candidacyDelay)
			worker.kill()
		}
		if n := f.first.voters(); n != 3 {
			t.Fatalf("%d voters: workers on probation vote", n)
		}

		third.kill()
		f.until("status warns", func() bool {
			return strings.Contains(second.notice(report.NoticeQuorumAtRisk), "is lost if one more voter fails")
		})
		if dead, _ := second.DeadHosts(time.Hour); len(dead) > 0 {
			t.Errorf("dead for an hour: %v", dead)
		}

		// This host does not vote, so it needs the voters.
		remover := f.join(time.Hour)
		time.Sleep(deadAfter + 10*time.Second)
		out, err := remover.RemoveDead(t.Context(), time.Minute, false)
		if err != nil {
			t.Fatalf("RemoveDead: %s", api.Describe(err))
		}
		if out.Error != "" {
			t.Fatalf("Error = %q, want \"\"", out.Error)
		}
		if len(out.Removed) != 4 {
			t.Fatalf("removed hosts = %+v, want 4", out.Removed)
		}
		if want := third.opts.ID.String(); out.Removed[0].Peer != want {
			t.Fatalf("the first removed host = %v, want %v", out.Removed[0].Peer, want)
		}
		if out.Removed[3].IPs != 256 {
			t.Fatalf("the addresses of the last removed host = %v, want 256", out.Removed[3].IPs)
		}
		f.until("the warning ends", func() bool { return second.notice(report.NoticeQuorumAtRisk) == "" })

		if err := second.mesh.AnnounceStop(t.Context()); err != nil {
			t.Fatal(err)
		}
		second.kill()
		time.Sleep(2 * deadAfter)
		if dead, _ := f.first.DeadHosts(0); len(dead) > 0 {
			t.Errorf("removed and stopped hosts count as dead: %v", dead)
		}
	})
}

func TestEphemeralHostsExpire(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		quick, slow := f.join(time.Minute), f.join(3*time.Minute)
		slow.allocates(t, wholeRange, 0, 1)
		time.Sleep(2 * time.Minute)
		if n := f.first.voters(); n != 1 || f.first.IsRemoved(quick.opts.ID) {
			t.Fatalf("%d voters, or a reachable host was removed", n)
		}

		quick.kill()
		slow.kill()
		f.until("the first expires", func() bool { return f.first.IsRemoved(quick.opts.ID) })
		if n := f.first.notice(report.NoticeTakeoverPending); n != "" || f.first.IsRemoved(slow.opts.ID) {
			t.Errorf("the second was removed early, or status warns: %s", n)
		}

		f.until("all space is back", func() bool { return len(f.first.Report().Owners) == 1 })
		if may, ok := f.first.Removed(f.first.mesh.State().Hosts)[slow.opts.ID]; !ok || may.Rejoining {
			t.Errorf("the expired host is removed: %v, %+v; want it removed and not rejoining", ok, may)
		}
	})
}

// A host that has just joined may be known from the oplog before gossip has met it.
func TestUnseenHostIsNotAbsentSinceTheStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p := presence{startedAt: time.Now()}
		p.recordLiveness(&mesh.State{})
		time.Sleep(time.Hour)
		h := mesh.Host{ID: peer.ID{1}}
		p.recordLiveness(&mesh.State{Hosts: []mesh.Host{h}})
		if got := p.downFor(h); got != 0 {
			t.Errorf("a newly seen host is absent for %v, want 0", got)
		}
	})
}

// A joining host learns the range before it has the oplogs. It must not offer to vote in between.
func TestJoiningHostAbstains(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		sp := newJoiningHost(t)
		sp.join(t)
		b := sp.setView(nil, ipam.HostID{9}, wholeRange, nil)
		early := sp.env(b).Observer
		time.Sleep(candidacyDelay)
		if late := sp.env(b).Observer; !early || late {
			t.Errorf("abstains at first: %v, later: %v", early, late)
		}
	})
}

func TestRemovalsLeaveRoomInTheOplog(t *testing.T) {
	sp := joined(t)
	sp.presence.startedAt = time.Now().Add(-2 * time.Hour)
	hosts := []mesh.Host{}
	for i := range 1000 {
		hosts = append(hosts, mesh.Host{ID: peer.ID{byte(i >> 8), byte(i), 1}, Liveness: mesh.Failed})
	}
	self := ipam.HostID(sp.opts.ID)
	sp.setView(hosts, self, wholeRange, []ipam.Fact{{By: self, Kind: ipam.FactGrant, Grant: ipam.Seed(wholeRange, self)}})

	if n := (&member{testSpace: sp}).notice(report.NoticeDeadHosts); !strings.HasPrefix(n, "1000 hosts") {
		t.Errorf("notice = %q, want it to begin with \"1000 hosts\"", n)
	}
	if _, err := sp.RemoveDead(t.Context(), time.Hour, false); !strings.Contains(api.Describe(err), "room to remove 768") {
		t.Errorf("removing 1,000 hosts returned %v, want \"room to remove 768\"", err)
	}
}

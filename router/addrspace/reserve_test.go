package addrspace

import (
	"context"
	"errors"
	"net/netip"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/api"
	"weft/api/report"
	"weft/internal/prefixes"
	"weft/ipam"
	"weft/mesh"
)

// owned returns a host's blocks in the newest ring.
func (m *member) owned() []netip.Prefix { return m.cachedRing.Load().Ledger.Usable() }

// announce tells the hosts that subnets are in use.
func announce(hosts []*member, subnets ...netip.Prefix) {
	for _, m := range hosts {
		m.inUse.Store(&subnets)
	}
}

func TestSurvivorsAllocateWithoutTheFirstHost(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		second, worker := f.join(0), f.join(time.Hour)
		shop, small := pfx("10.33.0.0/22"), pfx("10.34.0.0/24")
		announce([]*member{f.first, second, worker}, shop, small)
		f.first.allocates(t, shop, 0, 100)
		time.Sleep(10 * time.Second)

		f.first.kill()
		worker.allocates(t, shop, 0, 40)
		second.allocates(t, shop, 0, 40)
		worker.allocates(t, small, 0, 25)
		worker.allocates(t, wholeRange, 0, 1000)
	})
}

// Only a worker has the network. The keepers take their reserves from its range, and the rest stays with its owner.
func TestReservesComeFromTheIPRange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		keeper, worker := f.join(0), f.join(time.Hour)
		hosts := []*member{f.first, keeper, worker}
		pool := ipam.Pool{Subnet: pfx("10.40.1.0/24"), Range: pfx("10.40.1.64/26")}
		for _, m := range hosts {
			m.pools.Store(&[]ipam.Pool{pool})
		}

		announce(hosts, pool.Subnet)
		worker.networks.Store(&[]netip.Prefix{pool.Range})
		time.Sleep(10 * time.Second)
		for i, m := range hosts {
			in := slices.DeleteFunc(slices.Clone(m.owned()), func(p netip.Prefix) bool { return !p.Overlaps(pool.Subnet) })
			outside := func(p netip.Prefix) bool { return !p.Overlaps(pool.Range) }
			if !slices.ContainsFunc(in, pool.Range.Overlaps) || (i > 0 && slices.ContainsFunc(in, outside)) {
				t.Errorf("host %d owns %v, want a share of %v", i, in, pool.Range)
			}
		}

		before := f.calls.Load()
		time.Sleep(2 * time.Minute)
		if n := f.calls.Load() - before; n > 0 {
			t.Errorf("%d requests in an idle mesh", n)
		}

		f.first.kill()
		worker.allocates(t, pool.Range, 0, 8)
	})
}

func TestOnlyKeepersHoldReserves(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		hosts := []*member{f.first, f.join(time.Hour)}
		for range 4 {
			hosts = append(hosts, f.join(0))
			time.Sleep(3 * time.Second)
		}

		shop := pfx("10.33.0.0/22")
		announce(hosts, shop)
		hosts[5].networks.Store(&[]netip.Prefix{shop})
		time.Sleep(10 * time.Second)
		for i, want := range [][]uint64{1: {256}, 2: {128, 256, 65536}, 3: {128, 256, 65536}, 4: {256}, 5: {16, 256}} {
			var sizes []uint64
			for _, p := range hosts[i].owned() {
				sizes = append(sizes, prefixes.Size(p))
				if i > 0 && !shop.Overlaps(p) && !pfx("10.44.0.0/14").Overlaps(p) {
					t.Errorf("host %d owns %v, where users choose their subnets", i, p)
				}
			}
			slices.Sort(sizes)
			if i > 0 && !slices.Equal(sizes, want) {
				t.Errorf("host %d owns %v, want blocks of %v", i, hosts[i].owned(), want)
			}
		}

		// An idle mesh sends no requests, and a keeper's outage moves no space.
		hosts[2].kill()
		before := f.calls.Load()
		time.Sleep(5 * time.Minute)
		if n := f.calls.Load() - before; n > 0 {
			t.Errorf("%d requests in an idle mesh", n)
		}

		if _, err := hosts[4].RemovePeer(t.Context(), hosts[2].opts.ID.String(), true); err != nil {
			t.Fatal(err)
		}
		f.until("the new owner is a keeper", func() bool { return f.first.cachedRing.Load().isKeeper(hosts[4].opts.ID) })
		if _, err := f.first.grantReserves(hosts[5].opts.ID, wholeRange); !errors.Is(err, errNotKeeper) {
			t.Errorf("a fourth host requests a reserve: %v", err)
		}
	})
}

func TestWaitNamesTheUnreachableOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		subnet := pfx("10.33.0.0/24")
		f.until("both vote", func() bool { return m.voters() == 2 })
		f.first.kill()
		time.Sleep(deadAfter)
		owner, command := f.first.opts.ID.String()+"(host)", "weft rmpeer --force "+f.first.opts.ID.String()
		explains := func(what, text string) {
			if !strings.Contains(text, owner) || !strings.HasSuffix(text, command) {
				t.Errorf("%s is %q, want it to name the owner and end with the command", what, text)
			}
		}

		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		done := call(func() error { _, _, err := m.allocate(ctx, "c", subnet); return err })
		synctest.Wait()
		state := m.Report().StatusDetail
		explains("status", state.String())
		if state.Code != report.IPAMOwnersUnreachable {
			t.Errorf("status code = %q, want IPAMOwnersUnreachable", state.Code)
		}

		time.Sleep(5 * time.Second)
		_, err := done()
		explains("timeout", api.Describe(err))
		if !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("the allocation returned %v, want context.DeadlineExceeded", err)
		}

		_, _, err = m.claimStaticIP(t.Context(), "c", pfx("10.33.0.7/24"))
		explains("static IP", api.Describe(err))

		if _, err := m.RemovePeer(t.Context(), f.first.opts.ID.String(), true); err != nil {
			t.Fatal(err)
		}
		m.allocates(t, subnet, 0, 1)
	})
}

func TestResponds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		before := m.Responds(f.first.opts.ID)
		f.first.kill()
		if after := m.Responds(f.first.opts.ID); !before || after {
			t.Errorf("responds while running: %v; just after its death: %v", before, after)
		}
	})
}

// A static IP can be requested from its former owner just after a keeper has taken it.
func TestFormerOwnerReportsAMovedAddress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		addr := pfx("10.47.254.9/32")
		_, asked := m.requestOrdinary(t.Context(), f.first.opts.ID, spaceRequest{addr, true})
		if err := m.notGrantedError(f.first.self(), addr, asked, true); !ipam.IsRetryable(err) {
			t.Errorf("the claim fails instead of waiting for the new owner: %v", err)
		}
	})
}

func TestRefusedHostDoesNotAdviseRemovingOwners(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		m := f.join(0)
		current, err := m.currentRing()
		if err != nil {
			t.Fatal(err)
		}

		for code, advised := range map[mesh.NoticeCode]bool{mesh.NoticeJoinFailed: true, mesh.NoticeRefusedByMember: false} {
			b, state := *current, *current.State
			state.Notices, b.State = []mesh.Notice{{Code: code}}, &state
			if hint := b.reclaimHint([]ipam.HostID{ipam.HostID(f.first.opts.ID)}, false); strings.Contains(hint, "rmpeer") != advised {
				t.Errorf("with the notice %s: %s", code, hint)
			}
		}
	})
}

func TestTimeoutAlwaysHasAReason(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		defer cancel()
		_, _, err := newJoiningHost(t).allocate(ctx, "c", wholeRange)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.HasSuffix(err.Error(), ipam.ErrNotReady.Error()) {
			t.Errorf("allocating before the join: error = %v, want a timeout that ends with its reason", err)
		}
	})
}

// A keeper that joins gets a reserve in each network, and must not wait for a reconciliation after each.
func TestReservesDoNotReconcileOneByOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		keeper := f.join(0)
		time.Sleep(10 * time.Second)

		var subnets []netip.Prefix
		for i := range byte(20) {
			subnets = append(subnets, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 40, 4 * i, 0}), 22))
		}
		before := keeper.awaitedPasses.Load()
		announce([]*member{f.first, keeper}, subnets...)
		time.Sleep(10 * time.Second)

		for _, subnet := range subnets {
			if !slices.ContainsFunc(keeper.owned(), subnet.Overlaps) {
				t.Errorf("the keeper has no reserve in %v", subnet)
			}
		}
		if n := keeper.awaitedPasses.Load() - before; n > 0 {
			t.Errorf("the keeper has waited for %d reconciliations, want none", n)
		}
	})
}

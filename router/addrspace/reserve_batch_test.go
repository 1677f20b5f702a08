package addrspace

import (
	"context"
	"net/netip"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"weft/internal/prefixes"
	"weft/mesh/oplog"
	"weft/router/payload"
)

// numberedSubnets returns n subnets, in each of which a reserve has 128 addresses.
func numberedSubnets(n int) (subnets []netip.Prefix) {
	for i := range n {
		subnets = append(subnets, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, byte(36 + i/64), byte(4 * i), 0}), 22))
	}
	return subnets
}

// Whatever happens to a request for several reserves, the keeper gets each reserve once.
func TestReservesInBatches(t *testing.T) {
	type serveFunc = func() ([]byte, error)
	const few = 12

	for name, tc := range map[string]struct {
		subnets    int
		serveBatch func(context.Context, serveFunc) ([]byte, error)
		calls      int64
	}{
		"served": {
			subnets:    maxReserves + few,
			serveBatch: func(_ context.Context, serve serveFunc) ([]byte, error) { return serve() },
			calls:      2,
		},
		"refused, as by release 0.17.0": {
			subnets:    few,
			serveBatch: func(context.Context, serveFunc) ([]byte, error) { return nil, payload.ErrMalformed },
			calls:      1 + few,
		},
		"the request is lost": {
			subnets: few,
			serveBatch: func(ctx context.Context, _ serveFunc) ([]byte, error) {
				<-ctx.Done()
				return nil, nil
			},
			calls: 1 + few,
		},
		"the reply is lost": {
			subnets: few,
			serveBatch: func(ctx context.Context, serve serveFunc) ([]byte, error) {
				defer func() { <-ctx.Done() }()
				return serve()
			},
			calls: 1,
		},
		"the reply has half of the grants": {
			subnets: few,
			serveBatch: func(_ context.Context, serve serveFunc) ([]byte, error) {
				reply, err := serve()
				time.Sleep(time.Second) // the grants arrive through the oplog first
				gift, _ := payload.ParseGift(reply)
				gift.Grants = gift.Grants[:len(gift.Grants)/2]
				return gift.Encode(), err
			},
			calls: 1,
		},
		"served twice": {
			subnets: few,
			serveBatch: func(_ context.Context, serve serveFunc) ([]byte, error) {
				reply, _ := serve()
				_, err := serve()
				return reply, err
			},
			calls: 1,
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := newFleet(t)
				keeper := f.join(0)
				time.Sleep(10 * time.Second)

				callsBefore, subnets := f.calls.Load(), numberedSubnets(tc.subnets)
				f.first.serveBatch.Store(&tc.serveBatch)
				announce([]*member{f.first, keeper}, subnets...)
				time.Sleep(20 * time.Second)

				if calls := f.calls.Load() - callsBefore; calls != tc.calls {
					t.Errorf("the keeper has made %d calls, want %d", calls, tc.calls)
				}
				checkReserves(t, f.first, keeper, subnets)
			})
		})
	}
}

// checkReserves checks that the keeper has one reserve in each subnet, and the donor all other addresses.
func checkReserves(t *testing.T, donor, keeper *member, subnets []netip.Prefix) {
	t.Helper()
	const addrs = 128
	for _, subnet := range subnets {
		kept, left := prefixes.CountIn(subnet, keeper.owned()...), prefixes.CountIn(subnet, donor.owned()...)
		if kept != addrs || kept+left != prefixes.Size(subnet) {
			t.Errorf("in %v, the keeper has %d addresses and the donor %d; want %d and the rest",
				subnet, kept, left, addrs)
		}
	}

	ring := keeper.cachedRing.Load()
	if !slices.Equal(ring.ownership().Blocks(), donor.cachedRing.Load().ownership().Blocks()) {
		t.Error("the hosts disagree about the owners")
	}
	if entries, distinct := countRingEntries(ring.State), countDistinctFacts(ring); entries != distinct {
		t.Errorf("the keeper's oplog has %d IPAM entries, of which only %d are distinct", entries, distinct)
	}
}

// countDistinctFacts counts the different IPAM entries in a host's own oplog.
func countDistinctFacts(ring *ringView) int {
	payloads := map[string]bool{}
	for _, e := range ring.State.Logs[ring.State.Self] {
		if e.Kind == oplog.KindIPAM {
			payloads[string(e.Payload)] = true
		}
	}
	return len(payloads)
}

// A supplier that dies before its reply arrives leaves its grants in the oplog, where the keeper finds them.
func TestSupplierDiesDuringBatch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		keeper := f.join(0)
		time.Sleep(10 * time.Second)

		granted := make(chan struct{})
		f.first.serveBatch.Store(new(func(ctx context.Context, serve func() ([]byte, error)) ([]byte, error) {
			reply, err := serve()
			close(granted)
			<-ctx.Done()
			return reply, err
		}))
		subnets := numberedSubnets(12)
		announce([]*member{f.first, keeper}, subnets...)
		<-granted
		time.Sleep(time.Second)
		f.first.kill()

		for _, subnet := range subnets {
			keeper.allocates(t, subnet, 0, 1)
		}
	})
}

package addrspace

import (
	"fmt"
	"net/netip"
	"reflect"
	"testing"
	"testing/synctest"
	"time"

	"weft/ipam"
)

// Allocations stand for the work of a tick: a search for suppliers allocates for each stock.
func TestStocksWithoutSupplierAreNotSearchedAtEachTick(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		keeper := f.join(0)
		time.Sleep(10 * time.Second)
		f.first.kill()
		time.Sleep(deadAfter)
		var subnets []netip.Prefix
		for i := range 200 {
			subnets = append(subnets, netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 33, byte(i), 0}), 24))
		}
		announce([]*member{keeper}, subnets...)
		b, err := keeper.currentRing()
		if err != nil {
			t.Fatal(err)
		}

		var g refillState
		allocs := testing.AllocsPerRun(5, func() { keeper.refillStocks(t.Context(), b, &g) })
		if len(g.lowStocks) < len(subnets) || allocs >= float64(len(subnets)) {
			t.Errorf("a tick with %d low stocks allocates %v times", len(g.lowStocks), allocs)
		}
	})
}

func TestLowStocksAreTheSameAsIfAllWereMeasured(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFleet(t)
		keeper := f.join(0)
		time.Sleep(10 * time.Second)
		// Without a supplier, the ring stays the same.
		f.first.kill()
		time.Sleep(deadAfter)

		kept := refillState{isKeeper: true}
		seen := map[int]bool{}
		check := func(when string) {
			t.Helper()
			fresh := refillState{isKeeper: true}
			keeper.updateLowStocks(&kept)
			keeper.updateLowStocks(&fresh)
			if !reflect.DeepEqual(kept.lowStocks, fresh.lowStocks) {
				t.Errorf("%s: the low stocks are %v, want %v", when, kept.lowStocks, fresh.lowStocks)
			}
			seen[len(fresh.lowStocks)] = true
		}
		check("at first")

		ring, err := keeper.currentRing()
		if err != nil {
			t.Fatal(err)
		}
		// The keeper owns half of this subnet.
		blocks := ring.Ledger.Usable()
		subnet := netip.PrefixFrom(blocks[len(blocks)-1].Addr(), 23).Masked()
		announce([]*member{keeper}, subnet, netip.MustParsePrefix("10.33.1.0/24"))
		check("with new subnets")

		for i := range 250 {
			arg := ipam.AddrArg{Kind: ipam.ArgNet, Prefix: subnet}
			if _, _, err := keeper.Allocate(t.Context(), fmt.Sprint(i), arg); err != nil {
				t.Fatal(err)
			}
			check("after an allocation")
		}
		for i := range 250 {
			keeper.Free(fmt.Sprint(i))
			check("after a release")
		}
		time.Sleep(2 * ipam.Hold)
		check("after the holds")

		if len(seen) < 3 {
			t.Errorf("the numbers of low stocks were only %v", seen)
		}
	})
}

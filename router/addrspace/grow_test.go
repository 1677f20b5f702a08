package addrspace

import (
	"net/netip"
	"testing"
	"testing/synctest"
	"time"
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

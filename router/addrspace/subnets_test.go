package addrspace

import (
	"context"
	"net/netip"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"weft/ipam"
)

// A host whose only free addresses are in a more specific subnet requests more space. If there is none, status
// explains the wait.
func TestFreeSpaceOnlyInOtherSubnets(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		first, second := newPair(t)
		shop := pfx("10.32.8.0/24")
		obtain := func(sp *testSpace, container string, arg ipam.AddrArg) (netip.Addr, error) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			defer cancel()
			al, _, err := sp.Allocate(ctx, container, arg)
			return al.Addr.Addr(), err
		}

		till, err := obtain(second, "till", ipam.AddrArg{Kind: ipam.ArgNet, Prefix: shop})
		if err != nil || !shop.Contains(till) {
			t.Fatalf("till got %v, %v; want an address in the subnet of shop", till, err)
		}

		first.inUse.Store(&[]netip.Prefix{shop})
		for _, sp := range []*testSpace{second, first} {
			if web, err := obtain(sp, "web", ipam.AddrArg{}); err != nil || shop.Contains(web) {
				t.Errorf("a container that names no subnet gets %v, %v", web, err)
			}
		}

		halves := []netip.Prefix{pfx("10.32.0.0/13"), pfx("10.40.0.0/13")}
		first.inUse.Store(&halves)
		second.inUse.Store(&halves)
		done := call(func() error { _, err := obtain(second, "late", ipam.AddrArg{}); return err })
		time.Sleep(20 * time.Second)
		if ended, err := done(); ended {
			t.Fatal("the call returned instead of waiting:", err)
		}
		if got := second.Report().Status; !strings.Contains(got, "remaining addresses are reserved for the subnets") || !strings.Contains(got, "10.40.0.0/13") {
			t.Errorf("status = %q, want it to name the subnet that has the remaining addresses", got)
		}

		second.inUse.Store(nil)
		time.Sleep(5 * time.Second)
		if ended, err := done(); !ended || err != nil {
			t.Errorf("the subnets are free, and the call has ended %v, %v", ended, err)
		}
	})
}

package ipam

import (
	"net/netip"
	"testing"
)

func TestHoldFor(t *testing.T) {
	subnet := pfx("10.0.0.0/28")
	for name, tc := range map[string]struct {
		meanwhile func(*Allocator)
		subnet    netip.Prefix
		want      bool
	}{
		"on hold for another": {func(*Allocator) {}, subnet, true},
		"free":                {func(al *Allocator) { al.Expire(start.Add(Hold)) }, subnet, true},
		"in use":              {func(al *Allocator) { mustAllocate(t, al, "old", "") }, subnet, false},
		"granted away": {
			func(al *Allocator) { al.SetSpace(al.ring, []netip.Prefix{pfx("10.0.0.8/29")}) }, subnet, false,
		},
		"in a new subnet":     {func(al *Allocator) { al.SetInUse([]netip.Prefix{pfx("10.0.0.0/29")}) }, subnet, false},
		"outside the subnet":  {func(*Allocator) {}, pfx("10.0.0.8/29"), false},
		"a broadcast address": {func(*Allocator) {}, pfx("10.0.0.0/30"), false},
	} {
		al := newAllocator(t, "10.0.0.0/28 v1 - A")
		mustAllocate(t, al, "first", "")
		mustAllocate(t, al, "second", "")
		addr := mustAllocate(t, al, "old", "").Addr()
		for _, container := range []string{"first", "second", "old"} {
			al.FreeAll(start, container)
		}

		tc.meanwhile(al)
		if got := al.HoldFor(start, "new", addr, tc.subnet); got != tc.want {
			t.Errorf("%s: HoldFor = %t, want %t", name, got, tc.want)
		}
		got, _, err := al.Allocate("new", tc.subnet)
		if inherited := got.Addr.Addr() == addr; inherited != tc.want || got.Claimed {
			t.Errorf("%s: got %+v after %v (%v)", name, got, addr, err)
		}
	}
}

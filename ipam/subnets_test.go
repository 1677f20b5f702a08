package ipam

import (
	"net/netip"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"weft/internal/prefixes"
)

// An address is available if it is owned, lies in the subnet, and lies in no narrower subnet that is in use.
func TestAvailableBlocks(t *testing.T) {
	at := func(n int) netip.Addr { return netip.AddrFrom4([4]byte{10, 32, 0, byte(n)}) }
	anyPrefix := rapid.Custom(func(t *rapid.T) netip.Prefix {
		return netip.PrefixFrom(at(rapid.IntRange(0, 255).Draw(t, "addr")), rapid.IntRange(24, 32).Draw(t, "bits")).Masked()
	})

	rapid.Check(t, func(t *rapid.T) {
		owned := prefixes.Outermost(rapid.SliceOfN(anyPrefix, 0, 12).Draw(t, "owned"))
		subnet, inUse := anyPrefix.Draw(t, "subnet"), rapid.SliceOfN(anyPrefix, 0, 12).Draw(t, "in use")

		blocks := availableBlocks(owned, subnet, inUse)
		if !slices.IsSortedFunc(blocks, netip.Prefix.Compare) {
			t.Fatalf("the blocks %v are not in order", blocks)
		}
		for n := range 256 {
			excludes := func(p netip.Prefix) bool { return p.Contains(at(n)) && p.Bits() > subnet.Bits() }
			want := prefixes.AnyContains(owned, at(n)) && subnet.Contains(at(n)) && !slices.ContainsFunc(inUse, excludes)
			if prefixes.AnyContains(blocks, at(n)) != want {
				t.Fatalf("the blocks are %v, but want %v to be available: %t", blocks, at(n), want)
			}
		}
	})
}

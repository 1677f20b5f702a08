package dualstack

import (
	"net/netip"
	"slices"
	"testing"
)

func TestMapping(t *testing.T) {
	r := ForMesh([5]byte{0x01, 0x23, 0x45, 0x67, 0x89})
	v4 := netip.MustParsePrefix("10.32.1.2/22")
	v6 := r.Subnet(v4)

	t.Run("range", func(t *testing.T) {
		if got, want := r.Prefix().String(), "fdfe:dcba:9876::/96"; got != want {
			t.Errorf("the range is %s, want %s", got, want)
		}
	})

	t.Run("to IPv6", func(t *testing.T) {
		if got, want := v6.String(), "fdfe:dcba:9876::a20:102/118"; got != want {
			t.Errorf("%v maps to %s, want %s", v4, got, want)
		}
	})

	t.Run("back to IPv4", func(t *testing.T) {
		back, ok := r.IPv4(v6.Addr())
		if !ok {
			t.Errorf("%v is outside the range", v6)
		}
		if want := v4.Addr(); back != want {
			t.Errorf("IPv4 = %v, want %v", back, want)
		}
		if got := RangeOf(v6.Addr()); got != r {
			t.Errorf("RangeOf = %v, want %v", got, r)
		}
	})

	t.Run("outside the range", func(t *testing.T) {
		for _, text := range []string{"10.32.1.2", "fd01:2345:6789::a20:102", "fdfe:dcba:9876::1:a20:102", "::a20:102"} {
			a := netip.MustParseAddr(text)
			for _, r := range []Range{r, {}} {
				back, ok := r.IPv4(a)
				if ok {
					t.Errorf("%v is in the range %v", a, r.Prefix())
				}
				if back != a {
					t.Errorf("%v maps back to %v, want it unchanged", a, back)
				}
			}
		}
	})

	t.Run("several subnets", func(t *testing.T) {
		both := []netip.Prefix{v6, v4}
		if got, want := r.Subnets(both), []netip.Prefix{v6}; !slices.Equal(got, want) {
			t.Errorf("Subnets = %v, want %v", got, want)
		}
		if got := (Range{}).Subnets(both); got != nil {
			t.Errorf("the zero range maps to %v", got)
		}
	})
}

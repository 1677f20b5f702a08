package dualstack

import (
	"net/netip"
	"testing"
)

func TestMapping(t *testing.T) {
	r := ForMesh([5]byte{0x01, 0x23, 0x45, 0x67, 0x89})
	if got, want := r.Prefix().String(), "fdfe:dcba:9876::/96"; got != want {
		t.Errorf("the range is %s, want %s", got, want)
	}

	v4 := netip.MustParsePrefix("10.32.1.2/22")
	v6 := r.Subnet(v4)
	if got, want := v6.String(), "fdfe:dcba:9876::a20:102/118"; got != want {
		t.Errorf("%v maps to %s, want %s", v4, got, want)
	}
	if back, ok := r.IPv4(v6.Addr()); !ok || back != v4.Addr() || RangeOf(v6.Addr()) != r {
		t.Errorf("%v maps back to %v, %v", v6, back, ok)
	}

	for _, text := range []string{"10.32.1.2", "fd01:2345:6789::a20:102", "fdfe:dcba:9876::1:a20:102", "::a20:102"} {
		a := netip.MustParseAddr(text)
		for _, r := range []Range{r, {}} {
			if back, ok := r.IPv4(a); ok || back != a {
				t.Errorf("%v, which is outside the range, maps back to %v, %v", a, back, ok)
			}
		}
	}

	both := []netip.Prefix{v6, v4}
	if got := r.Subnets(both); len(got) != 1 || got[0] != v6 {
		t.Errorf("%v map to %v", both, got)
	}
	if got := (Range{}).Subnets(both); got != nil {
		t.Errorf("the zero range maps to %v", got)
	}
}

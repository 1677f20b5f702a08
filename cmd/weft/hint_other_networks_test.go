package main

import (
	"net/netip"
	"testing"

	"weft/api/report"
)

func TestOtherNetworks(t *testing.T) {
	used := func(names ...string) (all []report.NetworkUsage) {
		for i, name := range names {
			subnet := netip.PrefixFrom(netip.AddrFrom4([4]byte{10, 32, byte(i), 0}), 24)
			all = append(all, report.NetworkUsage{Name: name, Subnet: subnet, InUse: 1})
		}
		return all
	}

	for _, tt := range []struct {
		all  []report.NetworkUsage
		want string
	}{
		{all: used("joined", ""), want: ""},
		{all: append(used("joined", "shop"), report.NetworkUsage{Name: "unused"}), want: "shop"},
		{all: used("joined", "a;b", "shop", "shop"), want: "'a;b', shop"},
		{all: used("joined", "a", "b", "c", "d", "e", "f", "g"), want: "a, b, c, d, e, or 2 more in `weft networks`"},
	} {
		if got := otherNetworks(tt.all, []netip.Addr{netip.MustParseAddr("10.32.0.1")}); got != tt.want {
			t.Errorf("otherNetworks(%v) = %q, want %q", tt.all, got, tt.want)
		}
	}
}

package router

import (
	"net/netip"
	"strings"
	"testing"

	"weft/host/underlay"
)

func TestEffectOfAnOverlap(t *testing.T) {
	const (
		bySubnet    = "only the mesh if its own subnet covers them"
		unreachable = "unreachable until `weft stop`"
	)
	for _, tt := range []struct {
		name, route, dev string
		table            int
		address          string
		diverted         bool
		notice           string
	}{
		{"inside the range", "10.40.0.0/16", "vpn0", 0, "10.40.0.5", true, bySubnet},
		{"beside the route", "10.40.0.0/16", "vpn0", 0, "10.41.0.5", false, bySubnet},
		{"equal to the range", "10.32.0.0/12", "vpn0", 0, "10.40.0.5", true, bySubnet},
		{"wider than the range", "10.0.0.0/8", "vpn0", 0, "10.40.0.5", false, unreachable},
		{"wider, by a policy rule", "10.0.0.0/8", "vpn0", 52, "10.40.0.5", true, bySubnet},
		{"beside the range", "10.0.0.0/8", "vpn0", 52, "10.1.0.5", false, bySubnet},
		{"a blackhole", "10.40.0.0/16", "", 0, "10.40.0.5", false, bySubnet},
	} {
		t.Run(tt.name, func(t *testing.T) {
			o := underlay.Overlap{Route: netip.MustParsePrefix(tt.route), Dev: tt.dev, Table: tt.table}
			got := divertedBy([]underlay.Overlap{o}, DefaultRange, netip.MustParseAddr(tt.address))
			if got != tt.diverted {
				t.Errorf("divertedBy(%s) = %t, want %t", tt.address, got, tt.diverted)
			}
			if got := overlapText(DefaultRange, o); !strings.Contains(got, tt.notice) {
				t.Errorf("the notice is %q, want it to contain %q", got, tt.notice)
			}
		})
	}
}
